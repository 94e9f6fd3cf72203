package rmb

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"

	"github.com/redis/go-redis/v9"
)

// link is one connection to Redis, which goroutines use in turn. It connects when it is needed.
type link struct {
	server   *server
	turn     chan struct{}
	mutex    sync.Mutex // guards the fields below
	client   *redis.Client
	conn     net.Conn
	isClosed bool
}

func newLink(target *server) *link {
	made := &link{server: target, turn: make(chan struct{}, 1)}
	target.links = append(target.links, made)
	return made
}

// plain returns options with which go-redis repeats nothing: a repeated LPUSH would be a second request.
func plain(options redis.Options) *redis.Options {
	options.MaxRetries = -1
	options.Protocol = 2
	options.DisableIdentity = true
	return &options
}

// use runs commands. The context ends only the wait for the link, not a command that has begun.
func (l *link) use(ctx context.Context, commands func(*redis.Client) error) error {
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	client, err := l.connect()
	if err != nil {
		return err
	}
	err = commands(client)
	if err != nil && err != redis.Nil && !hasRedisCode(err, "OOM", "NOSCRIPT") {
		l.disconnect() // the primary may have changed
	}
	return err
}

// do runs one command. A nil reply is no error.
func (l *link) do(ctx context.Context, command ...any) (reply any, err error) {
	err = l.use(ctx, func(client *redis.Client) error {
		reply, err = client.Do(ctx, command...).Result()
		return err
	})
	if err == redis.Nil {
		return nil, nil
	}
	return reply, err
}

// step runs a step of the gateway's script. Each is safe to repeat.
func (l *link) step(ctx context.Context, keys []string, arguments ...any) *redis.Cmd {
	reply := redis.NewCmd(ctx)
	err := l.use(ctx, func(client *redis.Client) error {
		wasOpen := client.PoolStats().TotalConns > 0
		value, err := l.server.run(ctx, client, keys, arguments)
		if hasRedisCode(err, "NOSCRIPT") || wasOpen && isClosedConnection(err) { // as by Redis's `timeout`
			value, err = l.server.run(ctx, client, keys, arguments)
		}
		reply.SetVal(value)
		return err
	})
	reply.SetErr(err)
	return reply
}

func (l *link) connect() (*redis.Client, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.isClosed {
		return nil, redis.ErrClosed
	}
	if l.client == nil {
		options := plain(*l.server.options)
		options.Dialer = l.dial
		l.client = redis.NewClient(options)
	}
	return l.client, nil
}

func (l *link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := l.server.options.Dialer(ctx, network, address)
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.conn = conn
	return conn, err
}

// cut closes the link's socket, and so ends a running command. Unlike disconnect, it spares an attempt to connect.
func (l *link) cut() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.conn != nil {
		go l.conn.Close() // with TLS, this writes to a server that may be dead
	}
}

func isClosedConnection(err error) bool {
	var broken *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &broken) && broken.Op != "dial" && !errors.Is(err, os.ErrDeadlineExceeded)
}

func (l *link) disconnect() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.client != nil {
		l.client.Close()
		l.client = nil
	}
}

// close also ends a running command.
func (l *link) close() {
	l.mutex.Lock()
	l.isClosed = true
	l.mutex.Unlock()
	l.disconnect()
}
