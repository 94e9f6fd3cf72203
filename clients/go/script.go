package rmb

import (
	"context"
	"crypto/rand"
	"crypto/sha1"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// script is the Lua script that the gateway provides.
type script struct {
	loaded atomic.Pointer[loadedScript]
}

type loadedScript struct {
	sha      string
	canWatch bool
}

// run returns the reply of a step. That is nil for a step that a gateway of 0.7.0 lacks.
func (s *server) run(ctx context.Context, client *redis.Client, keys []string, arguments []any) (any, error) {
	loaded, err := s.script.load(ctx, client)
	if err != nil || !loaded.canWatch && (arguments[0] == "watch" || arguments[0] == "uid") {
		return nil, err
	}
	reply, err := s.evaluate(ctx, client, loaded.sha, keys, arguments)
	if err != nil {
		s.script.loaded.Store(nil) // another version of the gateway may have started
	}
	return reply, err
}

func (s *script) load(ctx context.Context, client *redis.Client) (*loadedScript, error) {
	if loaded := s.loaded.Load(); loaded != nil {
		return loaded, nil
	}
	source, err := client.Get(ctx, "rmb:worker-script").Result()
	if err == redis.Nil {
		return nil, errNoGateway
	}
	if err != nil {
		return nil, err
	}
	firstLine, _, _ := strings.Cut(source, "\n")
	if !strings.Contains(firstLine, "libraries") {
		return nil, errOldGateway
	}
	sha, err := client.ScriptLoad(ctx, source).Result()
	if err != nil {
		return nil, err
	}
	loaded := &loadedScript{sha, strings.Contains(firstLine, "can watch")}
	s.loaded.Store(loaded)
	return loaded, nil
}

// digest identifies an entry to the script, so that the entry need not be sent back.
func digest(entry string) string {
	return fmt.Sprintf("%x", sha1.Sum([]byte(entry)))
}

// randomName identifies a client, a request or a worker.
func randomName() string {
	name := make([]byte, 16)
	if _, err := rand.Read(name); err != nil {
		panic(err)
	}
	return fmt.Sprintf("%x", name)
}
