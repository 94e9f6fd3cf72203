// A service in Go: answers requests for `upper` with their text in capitals. In a directory of its own:
//
//	go mod init upper && go mod tidy
//	go run . HOST:PORT
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go run . HOST:PORT")
	}
	ctx := context.Background()
	store := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	for {
		popped, err := store.BRPop(ctx, 0, "msgbus.upper").Result()
		if err != nil {
			log.Fatal(err)
		}
		var request struct {
			Ref, Src, Ret string
			JSON          json.RawMessage
		}
		if err := json.Unmarshal([]byte(popped[1]), &request); err != nil {
			log.Print("not a request: ", err)
			continue
		}
		response := map[string]any{"ref": request.Ref, "dst": request.Src}
		var text *string
		if json.Unmarshal(request.JSON, &text) == nil && text != nil {
			response["json"] = strings.ToUpper(*text)
		} else {
			response["err"] = map[string]any{"code": 400, "message": "send a JSON text"}
		}
		entry, _ := json.Marshal(response)
		if err := store.LPush(ctx, request.Ret, entry).Err(); err != nil {
			log.Fatal(err)
		}
	}
}
