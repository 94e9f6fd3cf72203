package rmb

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

const keepAliveIdle = 4 * time.Second

// dial tries each address of a name. The connection sends keepalive probes, which go-redis would begin minutes later.
func dial(ctx context.Context, options *redis.Options, network, address string) (conn net.Conn, err error) {
	dialer := &net.Dialer{Timeout: options.DialTimeout, KeepAlive: keepAliveIdle}
	if options.TLSConfig == nil {
		conn, err = dialer.DialContext(ctx, network, address)
	} else {
		conn, err = (&tls.Dialer{NetDialer: dialer, Config: options.TLSConfig}).DialContext(ctx, network, address)
	}
	if socket := tcpSocketOf(conn); socket != nil {
		limitProbes(socket)
	}
	return conn, err
}

// tcpSocketOf returns nil for a Unix socket.
func tcpSocketOf(conn net.Conn) *net.TCPConn {
	if encrypted, isEncrypted := conn.(*tls.Conn); isEncrypted {
		conn = encrypted.NetConn()
	}
	socket, _ := conn.(*net.TCPConn)
	return socket
}
