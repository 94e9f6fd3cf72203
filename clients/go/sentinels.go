package rmb

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	sentinelTimeout = 2 * time.Second
	minorityWait    = time.Second
)

// sentinels finds the primary. The failover client of go-redis needs rights that the manual does not grant.
type sentinels struct {
	hosts    []string
	name     string
	options  redis.Options
	onChange func()     // closes the connections to a former primary
	mutex    sync.Mutex // guards the fields below
	chosen   report
	foundAt  time.Time
}

// report is what one Sentinel knows. Each failover raises the epoch.
type report struct {
	address string
	epoch   int
	err     error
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
	connect := options.Dialer
	options.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
		primary := s.primary()
		if primary.err != nil {
			return nil, primary.err
		}
		ctx, cancel := context.WithTimeout(ctx, sentinelTimeout) // the next attempt may reach a new primary
		defer cancel()
		return connect(ctx, network, primary.address)
	}
}

// primary asks the Sentinels. Connections that are opened together share one result.
func (s *sentinels) primary() report {
	wantedAt := time.Now()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.foundAt.After(wantedAt) {
		return s.chosen
	}
	reports, failure := s.askAll()
	s.foundAt = time.Now()
	former := s.chosen
	if former.address != "" && !s.isSettled(reports) { // without a majority, the last choice counts too
		reports = append([]report{former}, reports...)
	}
	s.chosen = newest(reports)
	if reports == nil {
		s.chosen.err = fmt.Errorf("no Sentinel names the primary: %w", failure)
	}
	if s.chosen.address != former.address {
		s.onChange()
	}
	return s.chosen
}

func (s *sentinels) askAll() (reports []report, failure error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	arriving := make(chan report, len(s.hosts))
	for _, host := range s.hosts {
		go func(host string) { arriving <- s.ask(ctx, host) }(host)
	}
	var giveUp <-chan time.Time
	for left := len(s.hosts); left > 0 && !s.isSettled(reports); left-- {
		select {
		case one := <-arriving:
			if one.err == nil {
				reports = append(reports, one)
				giveUp = time.After(minorityWait)
			} else if !isPermanent(failure) {
				failure = one.err
			}
		case <-giveUp:
			return reports, failure
		}
	}
	return reports, failure
}

// isSettled reports whether a majority has responded, which includes a Sentinel that took part in the latest failover.
func (s *sentinels) isSettled(reports []report) bool {
	best := newest(reports)
	count := 0
	for _, one := range reports {
		if one.address == best.address || one.epoch < best.epoch {
			count++
		}
	}
	return 2*count > len(s.hosts)
}

// newest returns the report with the highest epoch. Among equal epochs, the most votes win.
func newest(reports []report) (best report) {
	votes := map[string]int{}
	for _, one := range reports {
		votes[one.address]++
	}
	for _, one := range reports {
		if one.epoch > best.epoch || one.epoch == best.epoch && votes[one.address] > votes[best.address] {
			best = one
		}
	}
	return best
}

func (s *sentinels) ask(ctx context.Context, host string) report {
	options := plain(s.options)
	if _, _, err := net.SplitHostPort(host); err != nil {
		host += ":26379"
	}
	conn, err := dial(ctx, options, "tcp", host) // newer versions of go-redis would repeat and log a failure
	if err != nil {
		return report{err: err}
	}
	defer conn.Close()
	options.Dialer = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	sentinel := redis.NewSentinelClient(options)
	defer sentinel.Close()
	// During a failover, only the second command names the promoted replica. A login may lack the first.
	state, err := sentinel.Master(withoutCancel{ctx}, s.name).Result()
	if err != nil && !hasRedisCode(err, "NOPERM", "No such master") {
		return report{err: err}
	}
	address, err := sentinel.GetMasterAddrByName(ctx, s.name).Result()
	if err != nil && err != redis.Nil {
		return report{err: err}
	}
	if len(address) != 2 {
		return report{err: errors.New("the name in the URL is unknown")}
	}
	epoch, _ := strconv.Atoi(state["config-epoch"])
	return report{address: net.JoinHostPort(address[0], address[1]), epoch: epoch}
}
