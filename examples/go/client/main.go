// Calls a command at a site, and prints the result.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
)

func call(client *redis.Client, site, command string, payload any) (json.RawMessage, error) {
	const exp = 30
	ctx, ret := context.Background(), "answers."+uuid.NewString()
	request, err := json.Marshal(map[string]any{"cmd": command, "dst": site, "json": payload, "ret": ret, "exp": exp})
	if err != nil {
		return nil, err
	}
	if err := client.LPush(ctx, "msgbus.system.local", request).Err(); err != nil {
		return nil, err
	}
	for deadline := time.Now().Add((exp + 10) * time.Second); time.Now().Before(deadline); {
		popped, err := client.BRPop(ctx, 2*time.Second, ret).Result()
		if err != nil {
			if err != redis.Nil {
				time.Sleep(time.Second) // the library reconnects
			}
			continue
		}
		var response struct {
			JSON json.RawMessage
			Err  *struct {
				Code    int64
				Message string
			}
		}
		if err := json.Unmarshal([]byte(popped[1]), &response); err != nil {
			return nil, err
		}
		if response.Err != nil {
			return nil, fmt.Errorf("error %d: %s", response.Err.Code, response.Err.Message)
		}
		if response.JSON == nil {
			return nil, errors.New("the result is not in `json`: decode `dat`")
		}
		return response.JSON, nil
	}
	return nil, errors.New("no response: is the gateway running?")
}

func main() {
	options, err := redis.ParseURL(os.Getenv("RMB_REDIS"))
	if err != nil || len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: RMB_REDIS=URL go run ./client SITE COMMAND JSON")
		os.Exit(2)
	}
	options.MaxRetries = -1 // a repeated LPUSH is a second request
	result, err := call(redis.NewClient(options), os.Args[1], os.Args[2], json.RawMessage(os.Args[3]))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(result))
}
