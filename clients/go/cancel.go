package rmb

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	defaultCancelTimeout = 5 * time.Second
	firstPollPause       = 5 * time.Millisecond
	notTakenText         = "the local gateway has not confirmed the cancellation in time; it stays queued"
	silentText           = "the site has not responded in time; an offline site gets the cancellation when it returns"
)

// CancelOptions are the options of Cancel and CancelKey. Nil gives the defaults.
type CancelOptions struct {
	// Timeout limits the wait for the sites to confirm, as the context does. The default is 5 seconds.
	Timeout time.Duration
	// InOrder makes CancelKey also free the key, so that a later message with it runs.
	InOrder bool
}

func (o *CancelOptions) isInOrder() bool {
	return o != nil && o.InOrder
}

// CancelResult says what a cancellation did at one site. A field that is not known is empty.
type CancelResult struct {
	UID string
	// Site is a twin id or a name.
	Site string
	// Outcome is "removed" if no handler will get the message.
	// The others are "stopped", "finished", "not-found", "unconfirmed" and "unknown".
	Outcome string
	// Detail is the reason for "unconfirmed".
	Detail string
	// MayHaveRun is false only if the gateway says that no worker has had this or an earlier version of the key.
	MayHaveRun bool `json:"may_have_run"`
}

// Cancel cancels the message with a Receipt's UID, and returns one result for each of its sites.
func (c *Client) Cancel(ctx context.Context, uid string, options *CancelOptions) ([]CancelResult, error) {
	target, err := uidTarget(uid, options)
	if err != nil {
		return nil, err
	}
	return c.cancelSent(ctx, target, options)
}

// CancelKey cancels the messages to a site that have this key and no outcome yet.
func (c *Client) CancelKey(ctx context.Context, site, key string, options *CancelOptions) (CancelResult, error) {
	target, err := keyTarget(site, key)
	if err != nil {
		return CancelResult{}, err
	}
	target["refs"] = c.unconfirmed.refs(key)
	results, err := c.cancelSent(ctx, target, options)
	if err != nil {
		return CancelResult{}, err
	}
	return results[0], nil
}

func uidTarget(uid string, options *CancelOptions) (message, error) {
	if options.isInOrder() {
		return nil, invalid("InOrder needs a key: use CancelKey")
	}
	if uid == "" {
		return nil, invalid("Cancel needs the UID from a Receipt")
	}
	return message{"uid": uid}, nil
}

func keyTarget(site, key string) (message, error) {
	if key == "" || isGroup(site) {
		return nil, invalid("CancelKey needs one site and a key")
	}
	if twin, err := strconv.ParseUint(site, 10, 32); err == nil {
		return message{"key": key, "dst": []uint64{twin}}, nil
	}
	return message{"key": key, "dst": []string{site}}, nil
}

func (c *Client) cancelSent(ctx context.Context, target message, options *CancelOptions) ([]CancelResult, error) {
	if c.open.Err() != nil {
		return nil, interrupted(c.open, false)
	}
	timeout := defaultCancelTimeout
	if options != nil && options.Timeout != 0 {
		timeout = options.Timeout
	}
	ctx, release := endAfter(ctx, c.open, 0)
	defer release()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	one := cancellation{c.outbox, newReplyList()}
	push := one.pushDirectly
	if options.isInOrder() {
		c.start()
		push = one.pushInOrder
	}
	if err := push(ctx, target); err != nil {
		return nil, err
	}
	return one.results(ctx, target)
}

// cancellation polls a list of its own, because confirmations have no ref.
type cancellation struct {
	*outbox
	confirmList string
}

func (c cancellation) pushDirectly(ctx context.Context, target message) error {
	if err := c.awaitGateway(ctx, c.confirmList); err != nil {
		return err
	}
	target["confirm"] = c.confirmList
	if err := c.link.step(ctx, []string{c.confirmList}, "cancel", target.encode()).Err(); err != nil {
		failure := unavailable(err)
		failure.MayHaveRun = true
		return failure
	}
	return nil
}

// pushInOrder takes the path of the client's messages, which pushes an entry at most once.
func (c cancellation) pushInOrder(ctx context.Context, target message) error {
	fields := message{"dst": target["dst"], "cancel": target["key"], "confirm": c.confirmList, "ret": c.confirmList}
	deadline, _ := ctx.Deadline()
	_, err := c.push(ctx, &request{fields: fields, isDurable: true, expires: deadline})
	return err
}

func (c cancellation) results(ctx context.Context, target message) ([]CancelResult, error) {
	results := c.collect(ctx)
	c.deleteList(c.confirmList)
	if ctx.Err() == context.Canceled && !isComplete(results) {
		return nil, interrupted(ctx, true)
	}
	if len(results) == 0 {
		uid, _ := target["uid"].(string)
		return []CancelResult{{UID: uid, Outcome: "unconfirmed", Detail: notTakenText, MayHaveRun: true}}, nil
	}
	return finalResults(results)
}

// awaitGateway also replaces a dead connection before the push.
func (o *outbox) awaitGateway(ctx context.Context, list string) error {
	for {
		err := o.link.step(ctx, []string{list}, "clock").Err()
		switch {
		case err == nil:
			return nil
		case isPermanent(err):
			return unavailable(err)
		case !pause(ctx, shortPause):
			return notSent(ctx, unavailable(err).Message)
		}
	}
}

func (c cancellation) collect(ctx context.Context) (results []CancelResult) {
	delay := firstPollPause
	for !isComplete(results) && pause(ctx, delay) {
		entries, err := redis.NewCmdResult(c.link.do(ctx, "LRANGE", c.confirmList, 0, -1)).StringSlice()
		if err == nil {
			results = latestResults(entries)
		}
		delay = nextPollPause(delay)
	}
	return results
}

func nextPollPause(last time.Duration) time.Duration {
	if 2*last > shortPause {
		return last
	}
	return 2 * last
}

// latestResults returns one result for each site. The newest entry comes first.
func latestResults(entries []string) (results []CancelResult) {
	places := map[string]int{}
	for index := len(entries) - 1; index >= 0; index-- {
		for _, result := range resultsIn(entries[index]) {
			if place, isKnown := places[result.Site]; !isKnown {
				places[result.Site] = len(results)
				results = append(results, result)
			} else if results[place].Outcome == "sent" {
				results[place] = result
			}
		}
	}
	return results
}

func resultsIn(entry string) (results []CancelResult) {
	var confirmation struct {
		Err     *ServiceError // of a rejected request
		Results []struct {
			CancelResult
			NameOrID *json.RawMessage `json:"site"`
			Stated   *bool            `json:"may_have_run"` // a gateway before 0.11.0 omits it
		}
	}
	_ = json.Unmarshal([]byte(entry), &confirmation) // an entry that cannot be decoded confirms nothing
	if confirmation.Err != nil {
		return []CancelResult{{Outcome: "invalid", Detail: confirmation.Err.Message}}
	}
	for _, one := range confirmation.Results {
		if one.NameOrID != nil {
			one.Site = strings.Trim(string(*one.NameOrID), `"`)
		}
		one.MayHaveRun = one.Stated == nil || *one.Stated
		results = append(results, one.CancelResult)
	}
	return results
}

func isComplete(results []CancelResult) bool {
	for _, result := range results {
		if result.Outcome == "sent" {
			return false
		}
	}
	return len(results) > 0
}

func finalResults(results []CancelResult) ([]CancelResult, error) {
	for index, result := range results {
		switch {
		case result.Outcome == "invalid":
			return nil, invalid(result.Detail)
		case result.Outcome == "sent":
			results[index] = CancelResult{result.UID, result.Site, "unconfirmed", silentText, true}
		}
	}
	return results, nil
}
