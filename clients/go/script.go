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
	loaded atomic.Pointer[string] // its SHA-1
}

// run returns the reply of a step.
func (s *server) run(ctx context.Context, client *redis.Client, keys []string, arguments []any) (any, error) {
	sha, err := s.script.load(ctx, client)
	if err != nil {
		return nil, err
	}
	reply, err := s.evaluate(ctx, client, sha, keys, arguments)
	if err != nil {
		s.script.loaded.Store(nil) // another version of the gateway may have started
	}
	return reply, err
}

func (s *script) load(ctx context.Context, client *redis.Client) (string, error) {
	if sha := s.loaded.Load(); sha != nil {
		return *sha, nil
	}
	source, err := client.Get(ctx, "rmb:worker-script").Result()
	if err == redis.Nil {
		return "", errNoGateway
	}
	if err != nil {
		return "", err
	}
	firstLine, _, _ := strings.Cut(source, "\n")
	if !strings.Contains(firstLine, "can cancel") {
		return "", errOldGateway
	}
	sha, err := client.ScriptLoad(ctx, source).Result()
	if err == nil {
		s.loaded.Store(&sha)
	}
	return sha, err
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
