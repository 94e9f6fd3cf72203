package rmb

import (
	"context"
	"fmt"
	"sync"
)

// Outcome is the result or the error of one site.
type Outcome struct {
	Site   string
	Result Payload
	Err    error
}

// Receipt confirms that the gateway has stored a durable message.
type Receipt struct {
	UID   string
	Stage string
}

// Call runs a command at a site, and returns its result. Cancelling ctx cancels the request.
func (c *Client) Call(ctx context.Context, site, command string, payload any, options *CallOptions) (Payload, error) {
	if isGroup(site) {
		return Payload{}, invalid("a group must be the only destination of CallMany")
	}
	call, err := newCall(ctx, site, command, payload, options)
	if err != nil {
		return Payload{}, err
	}
	responses, err := c.exchange(ctx, call)
	if err != nil {
		return Payload{}, err
	}
	return responses[0].Payload, responses[0].failure()
}

// CallMany calls several sites, or one group such as "@shops", and returns one outcome for each site.
// Only a group can fail as a whole. The outcomes that have arrived are then returned with the error.
func (c *Client) CallMany(ctx context.Context, sites []string, command string, payload any, options *CallOptions) ([]Outcome, error) {
	if len(sites) == 1 && isGroup(sites[0]) {
		return c.callGroup(ctx, sites[0], command, payload, options)
	}
	var outcomes []Outcome
	isListed := map[string]bool{}
	for _, site := range sites {
		if !isListed[site] {
			isListed[site] = true
			outcomes = append(outcomes, Outcome{Site: site})
		}
	}
	var calls sync.WaitGroup
	for index := range outcomes {
		calls.Add(1)
		go func(outcome *Outcome) {
			defer calls.Done()
			outcome.Result, outcome.Err = c.Call(ctx, outcome.Site, command, payload, options)
		}(&outcomes[index])
	}
	calls.Wait()
	return outcomes, nil
}

func (c *Client) callGroup(ctx context.Context, group, command string, payload any, options *CallOptions) ([]Outcome, error) {
	call, err := newCall(ctx, group, command, payload, options)
	if err != nil {
		return nil, err
	}
	responses, err := c.exchange(ctx, call)
	var outcomes []Outcome
	for _, one := range responses {
		if one.Member == "" {
			return outcomes, one.failure()
		}
		outcomes = append(outcomes, Outcome{one.Member, one.Payload, one.failure()})
	}
	return outcomes, err
}

// Send sends a durable one-way message to a site or a group. It returns when the local gateway has stored it.
func (c *Client) Send(ctx context.Context, site, command string, payload any, options *SendOptions) (Receipt, error) {
	durable, err := newDurable(ctx, site, command, payload, options)
	if err != nil {
		return Receipt{}, err
	}
	var responses []response
	end := c.unconfirmed.begin(durable)
	if options != nil && options.File != "" {
		responses, err = c.exchangeWithFile(ctx, durable, options.File)
	} else {
		responses, err = c.exchange(ctx, durable)
	}
	end(err)
	if err != nil {
		return Receipt{}, err
	}
	for _, one := range responses {
		if one.Err != nil && len(responses) > 1 {
			one.NotRun = false // other members may have the message
			return Receipt{}, fmt.Errorf("%s: %w", one.Member, one.failure())
		}
	}
	return Receipt{responses[0].UID, responses[0].Receipt}, responses[0].failure()
}
