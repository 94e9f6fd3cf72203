// A crash-safe worker for the command `upper`: RMB_REDIS=URL go run ./worker
package main

import (
	"context"
	"crypto/sha1"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"examples/connection"
	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"
)

const command = "upper"

func handle(payload []byte) (any, error) {
	var job struct {
		ID, Text string
		Seconds  int
	}
	if err := json.Unmarshal(payload, &job); err != nil {
		return nil, err
	}
	fmt.Println("job", job.ID)
	time.Sleep(time.Duration(job.Seconds) * time.Second) // stands for real work
	return strings.ToUpper(job.Text), nil
}

func respond(entry string) (response []byte) {
	var request struct {
		Ref, Src json.RawMessage
		Dat      []byte // a large request has no `json`
	}
	var result any
	err := json.Unmarshal([]byte(entry), &request)
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("panic: %v", reason)
		}
		if err != nil {
			failure := map[string]any{"code": 500, "message": err.Error()}
			response, _ = json.Marshal(map[string]any{"ref": request.Ref, "dst": request.Src, "err": failure})
		}
	}()
	if err == nil {
		result, err = handle(request.Dat)
	}
	if err == nil {
		response, err = json.Marshal(map[string]any{"ref": request.Ref, "dst": request.Src, "json": result})
	}
	return response
}

func connect() *redis.Client {
	options, err := connection.Options(os.Getenv("RMB_REDIS"))
	if err != nil {
		log.Fatal("set RMB_REDIS to the URL from `rmb-peer app add`")
	}
	return redis.NewClient(options)
}

var loaded atomic.Value // the script's SHA-1

func try(client *redis.Client, lease string, args []any) (any, error) {
	ctx := context.Background()
	sha, _ := loaded.Load().(string)
	if sha == "" {
		script, err := client.Get(ctx, "rmb:worker-script").Result()
		if err == nil {
			sha, err = client.ScriptLoad(ctx, script).Result()
		}
		if err != nil {
			return nil, err
		}
		loaded.Store(sha)
	}
	return client.EvalSha(ctx, sha, []string{lease}, args...).Result()
}

// steps returns a function with its own connection, which repeats a step until it succeeds or `while` ends.
// It ends the process after 20 failures since the end of `running`; the request is then retried.
func steps(running context.Context, lease string) func(while context.Context, args ...any) any {
	client := connect()
	return func(while context.Context, args ...any) any {
		for tries := 20; ; {
			result, err := try(client, lease, args)
			if err == nil {
				return result
			}
			log.Print("waiting for the gateway: ", err)
			loaded.Store("")
			client.Close() // the primary may have changed
			client = connect()
			if while.Err() != nil {
				return ""
			}
			if running.Err() != nil {
				if tries--; tries == 0 {
					os.Exit(1)
				}
			}
			time.Sleep(time.Second)
		}
	}
}

func main() {
	seconds, err := strconv.Atoi(os.Getenv("LEASE_SECONDS"))
	if err != nil {
		seconds = 30
	}
	ctx, waits := context.Background(), connect()
	worker := uuid.NewString()
	lease := "rmb:lease:" + worker + ":1:" + command
	running, _ := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)

	step, renew := steps(running, lease), steps(running, lease) // an upload must not delay the renewals
	var renewing sync.Mutex
	go func() {
		for range time.Tick(time.Duration(seconds) * time.Second / 3) {
			renewing.Lock()
			renew(running, "renew", seconds)
			renewing.Unlock()
		}
	}()
	entry := step(running, "next", seconds).(string)
	for entry != "" || running.Err() == nil {
		if entry == "" {
			if err := waits.BRPopLPush(ctx, "msgbus."+command, lease, 2*time.Second).Err(); err != nil && err != redis.Nil {
				time.Sleep(time.Second)
			}
		} else {
			response := respond(entry)
			if running.Err() == nil {
				digest := fmt.Sprintf("%x", sha1.Sum([]byte(entry)))
				if next, isFinished := step(ctx, "next", seconds, digest, response).(string); isFinished {
					entry = next
					continue
				}
			}
			step(ctx, "finish", entry, response)
			if running.Err() != nil {
				break
			}
		}
		entry = step(running, "next", seconds).(string)
	}
	renewing.Lock() // ends the renewals
	connect().Del(ctx, "rmb:alive:"+worker)
}
