package rmb

import (
	"context"
	"encoding/json"
	"time"
)

const (
	queryList = "msgbus.system.where"
	rowsMax   = 1000
	// After a first write, Redis runs a script even if it is out of memory.
	pushQuery      = "redis.call('DEL', KEYS[2]) return redis.call('LPUSH', KEYS[1], ARGV[1])"
	noResponseText = "the local gateway has not responded: it is stopped, busy, or older than 0.12.0"
	emptyKeyText   = "a key cannot be empty"
)

// Tracker has the methods with which a *Client and a *FakeGateway say where messages are.
type Tracker interface {
	Where(ctx context.Context, options *WhereOptions) ([]Row, error)
	WhereKey(ctx context.Context, key string, options *WhereOptions) ([]Row, error)
}

var _, _ Tracker = (*Client)(nil), (*FakeGateway)(nil)

// WhereOptions are the options of Where and WhereKey. Nil gives the defaults.
type WhereOptions struct {
	// States has some of "waiting", "scheduled", "delivered", "failed", "handled" and "cancelled".
	// The default is the first four for Where, and all for WhereKey.
	States []string
	// Sites has names or twin ids. The default is all sites.
	Sites []string
	// Command selects only the messages for this command.
	Command string
	// OlderThan selects only the messages that have been in their state for this long.
	OlderThan time.Duration
	// Timeout limits the wait for each page of rows. The default is 30 seconds. The context covers all pages.
	Timeout time.Duration
}

// Row is the state of a one-way message at one site. A field that is not known or does not apply is zero.
type Row struct {
	// Site is a name, or else a twin id.
	Site  string
	State string
	// Since is when the message got into that state.
	Since time.Time
	// Why is the reason, for people.
	Why string
	// Work is "not run", "failed" or "may be done", if the message has failed or is cancelled.
	Work    string
	Key     string
	UID     string
	Command string
	// Due is the time for which the message is scheduled.
	Due time.Time
}

type page struct {
	Rows []struct {
		Row
		Since, Due int64
	}
	Next *string
	Err  *ServiceError
}

// Where returns the state of this site's one-way messages, with a row for each message and site.
// A message that moves on meanwhile can have a second row. No row does not mean that a message has not run.
func (c *Client) Where(ctx context.Context, options *WhereOptions) ([]Row, error) {
	return c.rows(ctx, "", options)
}

// WhereKey is like Where, but returns only the latest version with this idempotency key, for each site.
func (c *Client) WhereKey(ctx context.Context, key string, options *WhereOptions) ([]Row, error) {
	if key == "" {
		return nil, invalid(emptyKeyText)
	}
	return c.rows(ctx, key, options)
}

func (c *Client) rows(ctx context.Context, key string, options *WhereOptions) (rows []Row, err error) {
	if c.open.Err() != nil {
		return nil, interrupted(c.open, false)
	}
	if options == nil {
		options = &WhereOptions{}
	}
	ctx, release := endAfter(ctx, c.open, 0)
	defer release()
	query := message{"key": key, "states": options.States, "sites": options.Sites, "command": options.Command,
		"older_than_s": options.OlderThan.Seconds(), "limit": rowsMax}
	for {
		found, err := c.outbox.page(ctx, query, options.Timeout)
		if err != nil {
			return nil, err
		}
		for _, one := range found.Rows {
			one.Row.Since, one.Row.Due = timeOrZero(one.Since), timeOrZero(one.Due)
			rows = append(rows, one.Row)
		}
		if found.Next == nil {
			return rows, nil
		}
		query["after"] = found.Next
	}
}

// page polls a list of its own, because the response has no ref.
func (o *outbox) page(ctx context.Context, query message, timeout time.Duration) (page, error) {
	if timeout == 0 {
		timeout = defaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list := newReplyList()
	entry := message{"where": query, "ret": list}.encode()
	if err := o.awaitGateway(ctx, list); err != nil {
		return page{}, err
	}
	if _, err := o.link.do(ctx, "EVAL", pushQuery, 2, queryList, list, entry); err != nil && ctx.Err() == nil {
		return page{}, unavailable(err)
	}
	for delay := firstPollPause; pause(ctx, delay); delay = nextPollPause(delay) {
		reply, _ := o.link.do(ctx, "LINDEX", list, 0) // after an error, the next poll connects again
		if response, hasArrived := reply.(string); hasArrived {
			o.deleteList(list)
			return decodePage(response)
		}
	}
	cleanUp(func(ctx context.Context) bool {
		_, err := o.link.do(ctx, "LREM", queryList, 1, entry)
		return err == nil
	})
	failure := interrupted(ctx, false)
	if failure.Code == codeTimeout {
		failure.Message = noResponseText
	}
	return page{}, failure
}

func decodePage(response string) (found page, err error) {
	if err := json.Unmarshal([]byte(response), &found); err != nil {
		return page{}, &Error{Code: codeFailed, Message: "cannot decode the response: " + err.Error()}
	}
	if found.Err != nil {
		return page{}, &Error{Code: found.Err.Code, Message: found.Err.Message}
	}
	return found, nil
}

func timeOrZero(unixSeconds int64) time.Time {
	if unixSeconds == 0 {
		return time.Time{}
	}
	return time.Unix(unixSeconds, 0)
}
