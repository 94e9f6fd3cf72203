// A crash-safe worker for the command `upper`: RMB_REDIS=URL go run ./worker
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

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

func main() {
	options, err := redis.ParseURL(os.Getenv("RMB_REDIS"))
	if err != nil {
		log.Fatal("set RMB_REDIS to the URL from `rmb-peer app add`")
	}
	seconds, err := strconv.Atoi(os.Getenv("LEASE_SECONDS"))
	if err != nil {
		seconds = 30
	}
	ctx, client := context.Background(), redis.NewClient(options)
	lease := "rmb:lease:" + uuid.NewString() + ":1:" + command

	step := func(args ...any) (result any) {
		for {
			script, err := client.Get(ctx, "rmb:worker-script").Result()
			if err == nil {
				if result, err = client.Eval(ctx, script, []string{lease}, args...).Result(); err == nil {
					return result
				}
			}
			log.Print("waiting for the gateway: ", err)
			time.Sleep(time.Second)
		}
	}

	go func() {
		for range time.Tick(time.Duration(seconds) * time.Second / 3) {
			step("renew", seconds)
		}
	}()
	for {
		entry := step("take", seconds).(string)
		if entry == "" {
			if err := client.BRPopLPush(ctx, "msgbus."+command, lease, 2*time.Second).Err(); err != nil && err != redis.Nil {
				time.Sleep(time.Second)
			}
			continue
		}
		var request struct{ Ref, Src, JSON json.RawMessage }
		if err := json.Unmarshal([]byte(entry), &request); err != nil {
			log.Fatal(err)
		}
		response := map[string]any{"ref": request.Ref, "dst": request.Src}
		if result, err := handle(request.JSON); err == nil {
			response["json"] = result
		} else {
			response["err"] = map[string]any{"code": 500, "message": err.Error()}
		}
		encoded, err := json.Marshal(response)
		if err != nil {
			log.Fatal(err)
		}
		step("finish", entry, encoded)
	}
}
