// Package connection limits how long Redis may be silent. The timeouts of go-redis limit a whole command or reply
// instead, so a large one would never get through a slow link.
package connection

import (
	"context"
	"crypto/tls"
	"net"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

const silence = 8 * time.Second
const pieceBytes = 64 * 1024

// Options reads a Redis URL. If the URL sets timeouts, they apply instead.
func Options(url string) (*redis.Options, error) {
	options, err := redis.ParseURL(url)
	if err != nil || options.ReadTimeout != 0 || options.WriteTimeout != 0 {
		return options, err
	}
	dial := redis.NewDialer(options)
	options.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		limitSendBuffer(conn)
		if socket, isSocket := conn.(syscall.Conn); isSocket {
			return limitedSocket{limited{conn}, socket}, nil
		}
		return limited{conn}, nil
	}
	return options, nil
}

// limitSendBuffer keeps the buffer small, because the wait for the reply begins while it drains.
func limitSendBuffer(conn net.Conn) {
	switch conn := conn.(type) {
	case *tls.Conn:
		limitSendBuffer(conn.NetConn())
	case *net.TCPConn:
		conn.SetWriteBuffer(2 * pieceBytes)
	}
}

type limited struct{ net.Conn }

// limitedSocket lets go-redis notice that an idle connection was closed.
type limitedSocket struct {
	limited
	syscall.Conn
}

func (c limited) Read(buffer []byte) (int, error) {
	c.SetReadDeadline(time.Now().Add(silence))
	return c.Conn.Read(buffer)
}

func (c limited) Write(data []byte) (sent int, err error) {
	for sent < len(data) && err == nil {
		piece := data[sent:]
		if len(piece) > pieceBytes {
			piece = piece[:pieceBytes]
		}
		c.SetWriteDeadline(time.Now().Add(silence))
		var count int
		count, err = c.Conn.Write(piece)
		sent += count
	}
	return sent, err
}
