package rmb

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	requestList = "msgbus.system.local"
	cancelList  = "msgbus.system.cancel"
	batchMax    = 64
)

// outbox pushes requests in batches, each at most once.
type outbox struct {
	link      *link
	replyList string
	attempts  chan *attempt
	hasPushed atomic.Bool
}

// attempt is one try to push a request.
type attempt struct {
	*request
	isClaimed atomic.Bool   // by the outbox to push it, or by the caller to give up: the first one wins
	done      chan struct{} // closed when the fields below are set
	entry     []byte
	failure   *Error
	mayRepeat bool
}

func newOutbox(target *server, replyList string) *outbox {
	return &outbox{link: newLink(target), replyList: replyList, attempts: make(chan *attempt, batchMax)}
}

// push returns when Redis has the request. It waits for Redis only while nothing has been sent.
func (o *outbox) push(ctx context.Context, r *request) (*attempt, error) {
	ctx, cancel := context.WithDeadline(ctx, r.expires)
	defer cancel()
	reason := "the gateway's Redis did not reply"
	for ctx.Err() == nil {
		one := &attempt{request: r, done: make(chan struct{})}
		select {
		case o.attempts <- one:
		case <-ctx.Done():
		}
		select {
		case <-one.done:
			if one.failure == nil {
				return one, nil
			}
			if !one.mayRepeat {
				return nil, one.failure
			}
			reason = one.failure.Message
			pause(ctx, shortPause)
		case <-ctx.Done():
			if one.isClaimed.Swap(true) {
				return nil, o.withdraw(ctx, one)
			}
		}
	}
	return nil, notSent(ctx, reason)
}

// withdraw tries to take back a request whose context has ended, and returns the error for its caller.
func (o *outbox) withdraw(ended context.Context, one *attempt) *Error {
	uids := make(chan string, 1)
	isRemoved := cleanUp(func(ctx context.Context) bool {
		<-one.done
		removed, _ := o.link.do(ctx, "LREM", requestList, -1, one.entry)
		if removed == int64(1) {
			return true
		}
		if ended.Err() == context.Canceled && !one.isDurable {
			o.link.do(ctx, "LPUSH", cancelList, message{"ref": one.ref, "ret": o.replyList}.encode())
		} else if !one.isDurable {
			uids <- o.uidOf(ctx, one.ref)
		}
		return false
	})
	failure := interrupted(ended, !isRemoved)
	if len(uids) > 0 {
		failure.UID = <-uids
	}
	if failure.UID != "" {
		failure.Message += "; see `rmb-peer where " + failure.UID + "`"
	}
	return failure
}

// uidOf asks the gateway for the uid of a pending call, and returns "" if it does not say within a second.
func (o *outbox) uidOf(ctx context.Context, ref string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		reply := o.link.step(ctx, []string{o.replyList}, "uid", ref).Val()
		if reply != int64(0) || !pause(ctx, 50*time.Millisecond) {
			uid, _ := reply.(string)
			return uid
		}
	}
}

func (o *outbox) run(ctx context.Context) {
	for {
		select {
		case first := <-o.attempts:
			batch := []*attempt{first}
			for len(batch) < batchMax && len(o.attempts) > 0 {
				batch = append(batch, <-o.attempts)
			}
			failure, mayRepeat := o.pushBatch(ctx, batch)
			for _, one := range batch {
				one.failure = failure
				one.mayRepeat = mayRepeat
				close(one.done)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (o *outbox) pushBatch(ctx context.Context, batch []*attempt) (failure *Error, mayRepeat bool) {
	// This step also finds a dead connection, while the requests are still safe to repeat.
	now, err := o.link.step(ctx, []string{o.replyList}, "clock").Int64()
	if err != nil {
		return unavailable(err), !isPermanent(err)
	}
	var entries []any
	for _, one := range batch {
		if !one.isClaimed.Swap(true) {
			one.entry = one.encode(o.replyList, now)
			entries = append(entries, one.entry)
		}
	}
	if entries == nil {
		return nil, false
	}
	o.hasPushed.Store(true)
	isRejected, err := o.write(withoutCancel{ctx}, entries)
	if err == nil {
		return nil, false
	}
	failure = unavailable(err)
	failure.MayHaveRun = !isRejected
	return failure, isRejected && hasRedisCode(err, "LOADING", "READONLY", "MASTERDOWN", "NOREPLICAS")
}

// write pushes entries, and waits for the replicas.
func (o *outbox) write(ctx context.Context, entries []any) (isRejected bool, err error) {
	err = o.link.use(ctx, func(client *redis.Client) error {
		pipeline := client.Pipeline()
		push := pipeline.LPush(ctx, requestList, entries...)
		err := o.link.server.execConfirmed(ctx, pipeline)
		var reply redis.Error
		isRejected = push.Val() == 0 && errors.As(err, &reply)
		return err
	})
	return isRejected, err
}

// close deletes the reply list, which otherwise expires.
func (o *outbox) close() {
	if o.hasPushed.Load() {
		o.deleteList(o.replyList)
	}
	o.link.close()
}

func (o *outbox) deleteList(name string) {
	cleanUp(func(ctx context.Context) bool {
		_, err := o.link.do(ctx, "DEL", name)
		return err == nil
	})
}
