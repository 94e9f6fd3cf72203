// Calls a command at another site, once for each payload.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"rmb-peer/rmb"
)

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
	client.Close()
	os.Exit(status)
}

// Client has the signatures of this example in 0.6.0. In a new program, use rmb.Client.
type Client struct{ *rmb.Client }

// NewClient returns a client that works until ctx ends.
func NewClient(ctx context.Context, url string) (*Client, error) {
	client, err := rmb.NewClient(url)
	if err != nil {
		return nil, err
	}
	go func() {
		<-ctx.Done()
		client.Close()
	}()
	return &Client{client}, nil
}

// Call sends any payload as JSON, and waits for exp seconds. Of a group, it returns the first response.
func (c *Client) Call(ctx context.Context, site, command string, payload any, exp int) (json.RawMessage, error) {
	options := &rmb.CallOptions{Timeout: time.Duration(exp) * time.Second, ExplainTimeout: true}
	outcomes, err := c.CallMany(ctx, []string{site}, command, &payload, options)
	if len(outcomes) == 0 {
		return nil, err
	}
	return outcomes[0].Result.Data, outcomes[0].Err
}
