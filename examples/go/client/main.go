// Calls commands at other sites. Copy Client and ../connection, and share one object between all goroutines.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"sync"
	"time"

	"examples/connection"
	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
)

type Client struct {
	redis  *redis.Client
	ret    string
	calls  sync.Map // by `ref`
	unsent chan *call
}

type call struct {
	request map[string]any
	outcome chan any // a response or an error, with room for both
}

type response struct {
	Ref  string
	JSON json.RawMessage
	Dat  []byte // a large result has no `json`
	Err  *struct {
		Code    int64
		Message string
	}
}

// NewClient returns a client that works until ctx ends.
func NewClient(ctx context.Context, url string) (*Client, error) {
	options, err := connection.Options(url)
	if err != nil {
		return nil, err
	}
	options.MaxRetries = -1 // a repeated LPUSH is a second request
	c := &Client{redis: redis.NewClient(options), ret: "answers." + uuid.NewString(), unsent: make(chan *call)}
	go c.send(ctx)
	go c.receive(ctx)
	return c, nil
}

func (c *Client) Call(ctx context.Context, site, command string, payload any, exp int) (json.RawMessage, error) {
	text, err := json.Marshal(payload)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(exp+10)*time.Second)
	defer cancel()
	ref := uuid.NewString()
	request := map[string]any{"ref": ref, "cmd": command, "dst": site, "ret": c.ret, "exp": exp, "json": json.RawMessage(text)}
	one := &call{request, make(chan any, 2)}
	c.calls.Store(ref, one)
	defer c.calls.Delete(ref)
	select {
	case c.unsent <- one:
	case <-ctx.Done():
	}
	select {
	case <-ctx.Done():
		return nil, fmt.Errorf("no response from the gateway: %w", ctx.Err())
	case outcome := <-one.outcome:
		got, isResponse := outcome.(response)
		switch {
		case !isResponse:
			return nil, outcome.(error)
		case got.Err != nil:
			return nil, fmt.Errorf("error %d: %s", got.Err.Code, got.Err.Message)
		case got.JSON != nil:
			return got.JSON, nil
		case !json.Valid(got.Dat):
			return nil, errors.New("the result is not JSON")
		}
		return got.Dat, nil
	}
}

// now returns the gateway's time, because this machine's clock may be wrong.
func (c *Client) now(ctx context.Context) (int64, error) {
	ahead, err := c.redis.Get(ctx, "rmb:expiry-clock").Float64()
	if err == redis.Nil {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	clock, err := c.redis.Time(ctx).Result()
	return clock.Unix() + int64(math.Ceil(ahead)) + 1, err
}

func (c *Client) send(ctx context.Context) {
	var now, readAt int64
	var err error
	for {
		var batch []*call
		select {
		case one := <-c.unsent:
			batch = append(batch, one)
		case <-ctx.Done():
			return
		}
		for i := 1; i < 64; i++ {
			select {
			case one := <-c.unsent:
				batch = append(batch, one)
			default:
			}
		}
		if second := time.Now().Unix(); second != readAt || err != nil {
			readAt = second
			now, err = c.now(ctx)
		}
		entries := make([]any, len(batch))
		for i, one := range batch {
			one.request["now"] = now
			entries[i], _ = json.Marshal(one.request) // Call has encoded the payload
		}
		if err == nil {
			err = c.redis.LPush(ctx, "msgbus.system.local", entries...).Err()
		}
		if err != nil {
			for _, one := range batch {
				one.outcome <- err
			}
		}
	}
}

func (c *Client) receive(ctx context.Context) {
	defer c.redis.Close()
	hasBLMPop := true // Redis 6.2 lacks it
	for ctx.Err() == nil {
		var entries []string
		var err error
		if hasBLMPop {
			_, entries, err = c.redis.BLMPop(ctx, 2*time.Second, "right", 64, c.ret).Result()
			hasBLMPop = !redis.HasErrorPrefix(err, "unknown command")
		}
		if !hasBLMPop {
			if entries, err = c.redis.BRPop(ctx, 2*time.Second, c.ret).Result(); err == nil {
				entries = entries[1:] // after the list's name
			}
		}
		if err != nil && err != redis.Nil {
			log.Print(err)
			time.Sleep(time.Second) // the library reconnects
		}
		for _, entry := range entries {
			var got response
			if err := json.Unmarshal([]byte(entry), &got); err != nil {
				log.Print(err)
			} else if one, waits := c.calls.LoadAndDelete(got.Ref); waits {
				one.(*call).outcome <- got
			}
		}
	}
}

func main() {
	client, err := NewClient(context.Background(), os.Getenv("RMB_REDIS"))
	if err != nil || len(os.Args) < 4 {
		fmt.Fprintln(os.Stderr, "usage: RMB_REDIS=URL go run ./client SITE COMMAND JSON...")
		os.Exit(2)
	}
	ended := make(chan error)
	for _, payload := range os.Args[3:] {
		go func(payload json.RawMessage) {
			result, err := client.Call(context.Background(), os.Args[1], os.Args[2], payload, 30)
			if err == nil {
				fmt.Println(string(result))
			}
			ended <- err
		}(json.RawMessage(payload))
	}
	status := 0
	for range os.Args[3:] {
		if err := <-ended; err != nil {
			log.Print(err)
			status = 1
		}
	}
	os.Exit(status)
}
