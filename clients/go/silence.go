package rmb

import (
	"context"
	"net"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
)

const silence = 8 * time.Second
const pieceBytes = 64 * 1024

// limitSilence limits how long Redis may be silent. The timeouts of go-redis limit a whole command or reply, so a
// large one would never get through a slow link. They apply only if the URL sets them.
func limitSilence(options *redis.Options) {
	if options.DialTimeout == 0 {
		options.DialTimeout = silence
	}
	hasOwnTimeouts := options.ReadTimeout != 0 || options.WriteTimeout != 0
	options.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, options, network, address)
		if err != nil || hasOwnTimeouts {
			return conn, err
		}
		if socket := tcpSocketOf(conn); socket != nil {
			socket.SetWriteBuffer(2 * pieceBytes) // small, because the wait for the reply begins while it drains
		}
		if socket, isSocket := conn.(syscall.Conn); isSocket {
			return limitedSocket{limited{conn}, socket}, nil
		}
		return limited{conn}, nil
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
