package rmb

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"
)

// confirmedSteps are the steps that the URL's replicas must confirm.
var confirmedSteps = map[any]bool{"work": true, "watch": true, "renew": true, "finish": true, "retry": true, "cancel": true}

// takeMode returns <take> of the step "work". If replicas confirm each response, no failover puts a started request
// into a free slot.
func (s *server) takeMode() int {
	const take, takeUnstarted = 1, 2
	if s.replicas > 0 {
		return takeUnstarted
	}
	return take
}

// evaluate runs a step, and waits for the replicas if it changes a lease, or cancels.
func (s *server) evaluate(ctx context.Context, client *redis.Client, sha string, keys []string, arguments []any) (any, error) {
	step := arguments[0]
	if s.replicas == 0 || !confirmedSteps[step] {
		return client.EvalSha(ctx, sha, keys, arguments...).Result()
	}
	pipeline := client.Pipeline()
	reply := pipeline.EvalSha(ctx, sha, keys, arguments...)
	// WAIT covers only what precedes this connection's last write, and these two steps write nothing if repeated.
	if step == "finish" || step == "retry" {
		pipeline.EvalSha(ctx, sha, keys, "renew", s.leaseSeconds)
	}
	if err := s.execConfirmed(ctx, pipeline); err != nil {
		return nil, err
	}
	return reply.Result()
}

// execConfirmed runs a pipeline, and waits for the URL's replicas on the same connection.
func (s *server) execConfirmed(ctx context.Context, pipeline redis.Pipeliner) error {
	wait := redis.NewIntCmd(ctx, "WAIT", s.replicas, 1000*blockSeconds)
	if s.replicas > 0 {
		pipeline.Process(ctx, wait)
	}
	if _, err := pipeline.Exec(ctx); err != nil {
		return err
	}
	if wait.Val() < int64(s.replicas) {
		return fmt.Errorf("only %d of %d replicas have confirmed", wait.Val(), s.replicas)
	}
	return nil
}
