// Calls commands at other sites. Copy Client and ../connection, and share one object between all goroutines.
package main

import (
	"context"
	"crypto/sha1"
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

// Removes a batch that has been read. The SHA-1 of its oldest entry keeps a delayed command from removing another.
const remove = "if redis.sha1hex(redis.call('LINDEX', KEYS[1], -1) or '') == ARGV[1] then redis.call('LTRIM', KEYS[1], 0, -1 - ARGV[2]) end return 1"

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

// take returns the oldest responses, even if it fails to remove them. A lost reply leaves them in the list.
func (c *Client) take(ctx context.Context) ([]string, error) {
	batch, err := c.redis.LRange(ctx, c.ret, -64, -1).Result()
	if err != nil {
		return nil, err
	}
	if len(batch) == 0 {
		oldest, err := c.redis.BLMove(ctx, c.ret, c.ret, "RIGHT", "RIGHT", 2*time.Second).Result()
		if err != nil {
			return nil, err
		}
		batch = []string{oldest}
	}
	digest := fmt.Sprintf("%x", sha1.Sum([]byte(batch[len(batch)-1])))
	if err = c.redis.Eval(ctx, remove, []string{c.ret}, digest, len(batch)).Err(); err != nil {
		c.redis.LTrim(ctx, c.ret, 0, -1) // changes nothing; go-redis overlooks READONLY from a script in Redis 6.2
	}
	return batch, err
}

func (c *Client) receive(ctx context.Context) {
	defer c.redis.Close()
	for ctx.Err() == nil {
		entries, err := c.take(ctx)
		for _, entry := range entries {
			var got response
			if err := json.Unmarshal([]byte(entry), &got); err != nil {
				log.Print(err)
			} else if one, waits := c.calls.LoadAndDelete(got.Ref); waits {
				one.(*call).outcome <- got
			}
		}
		if err != nil && err != redis.Nil {
			log.Print(err)
			time.Sleep(time.Second) // the library reconnects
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
