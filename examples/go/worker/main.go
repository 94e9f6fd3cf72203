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

func main() {
	seconds, err := strconv.Atoi(os.Getenv("LEASE_SECONDS"))
	if err != nil {
		seconds = 30
	}
	ctx, client, waits := context.Background(), connect(), connect()
	worker := uuid.NewString()
	lease := "rmb:lease:" + worker + ":1:" + command
	running, _ := signal.NotifyContext(ctx, syscall.SIGTERM, os.Interrupt)

	var sha string // of the loaded script
	var lock sync.Mutex
	try := func(args []any) (result any, err error) {
		lock.Lock()
		defer lock.Unlock()
		if sha == "" {
			var script string
			if script, err = client.Get(ctx, "rmb:worker-script").Result(); err == nil {
				sha, err = client.ScriptLoad(ctx, script).Result()
			}
		}
		if err == nil {
			result, err = client.EvalSha(ctx, sha, []string{lease}, args...).Result()
		}
		if err != nil {
			client.Close() // the primary may have changed
			client, sha = connect(), ""
		}
		return result, err
	}
	step := func(while context.Context, args ...any) any {
		for {
			result, err := try(args)
			if err == nil {
				return result
			}
			log.Print("waiting for the gateway: ", err)
			if while.Err() != nil {
				return ""
			}
			time.Sleep(time.Second)
		}
	}

	go func() {
		for range time.Tick(time.Duration(seconds) * time.Second / 3) {
			step(ctx, "renew", seconds)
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
	lock.Lock() // ends the renewals
	client.Del(ctx, "rmb:alive:"+worker)
}
