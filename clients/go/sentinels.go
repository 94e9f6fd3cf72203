package rmb

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const sentinelTimeout = 2 * time.Second

// sentinels finds the primary. The failover client of go-redis needs rights that the manual does not grant.
type sentinels struct {
	hosts   []string
	name    string
	options redis.Options
	turn    atomic.Uint32 // they take turns, so that an outdated Sentinel cannot mislead every connection
}

// follow makes each new connection go to the current primary.
func (s *sentinels) follow(options *redis.Options, username, password string) {
	if options.TLSConfig != nil {
		options.TLSConfig.ServerName = "" // a certificate must match the address that is dialled
	}
	s.options = redis.Options{
		Username:    username,
		Password:    password,
		TLSConfig:   options.TLSConfig,
		DialTimeout: sentinelTimeout,
		ReadTimeout: sentinelTimeout,
	}
	dial := options.Dialer
	options.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
		address, err := s.primary(ctx)
		if err != nil {
			return nil, err
		}
		return dial(ctx, network, address)
	}
}

func (s *sentinels) primary(ctx context.Context) (string, error) {
	var failure error
	first := int(s.turn.Add(1) % uint32(len(s.hosts)))
	for offset := range s.hosts {
		address, err := s.ask(ctx, s.hosts[(first+offset)%len(s.hosts)])
		if err == nil {
			return address, nil
		}
		if !isPermanent(failure) {
			failure = err
		}
	}
	return "", fmt.Errorf("no Sentinel names the primary: %w", failure)
}

func (s *sentinels) ask(ctx context.Context, host string) (string, error) {
	options := plain(s.options)
	options.Addr = host
	if _, _, err := net.SplitHostPort(host); err != nil {
		options.Addr += ":26379"
	}
	sentinel := redis.NewSentinelClient(options)
	defer sentinel.Close()
	address, err := sentinel.GetMasterAddrByName(ctx, s.name).Result()
	if err != nil && err != redis.Nil {
		return "", err
	}
	if len(address) != 2 {
		return "", errors.New("the name in the URL is unknown")
	}
	return net.JoinHostPort(address[0], address[1]), nil
}
