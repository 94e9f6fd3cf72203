package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	"rmb-peer/rmb"
)

type object = map[string]any

type operation struct {
	Op, URL, Site, Command, As, Key, Value, Traceparent string
	UID, File                                           string
	Replace, Supersede                                  bool
	JSON, Sites                                         json.RawMessage
	Values                                              []json.RawMessage
	Text                                                *string
	Bytes                                               []byte
	Timeout, Keep                                       float64
	FailFast                                            bool      `json:"fail_fast"`
	InOrder                                             bool      `json:"in_order"`
	NeedWorker                                          bool      `json:"need_worker"`
	CancelWhen                                          string    `json:"cancel_when"`
	OrderingKey                                         string    `json:"ordering_key"`
	NotBefore                                           time.Time `json:"not_before"`
	Filters                                             filters
}

type filters struct {
	rmb.WhereOptions
	Key          *string
	OlderSeconds float64 `json:"older_than_s"`
}

var (
	client rmb.Canceller
	ran    []json.RawMessage
)

func note(ctx context.Context, request *rmb.Request) (any, error) {
	if string(request.Data) == `"counts"` {
		rows, _ := client.(rmb.Tracker).Where(ctx, &rmb.WhereOptions{States: []string{"delivered"}})
		request.Data, _ = json.Marshal(len(rows))
	}
	if request.File != "" {
		request.Data, _ = json.Marshal(textOfFile(request))
	}
	ran = append(ran, request.Data)
	if string(request.Data) == `"fails"` {
		return nil, &rmb.ServiceError{Code: 422, Message: "failed"}
	}
	return nil, nil
}

func runOperations() error {
	input := json.NewDecoder(os.Stdin)
	for input.More() {
		var next operation
		if err := input.Decode(&next); err != nil {
			return err
		}
		if err := json.NewEncoder(os.Stdout).Encode(next.run()); err != nil {
			return err
		}
	}
	return nil
}

func (o operation) run() object {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if o.CancelWhen != "" {
		go func() {
			awaitFile(o.CancelWhen)
			cancel()
		}()
	}
	switch o.Op {
	case "open":
		if o.URL == "fake" {
			client = &rmb.FakeGateway{Fake: rmb.Fake{"manual": note}}
			return object{}
		}
		opened, err := rmb.NewClient(o.URL)
		if err == nil {
			client = opened
		}
		return report(object{}, err)
	case "close":
		if opened, isReal := client.(*rmb.Client); isReal {
			return report(object{}, opened.Close())
		}
		return object{}
	case "cancel":
		results, err := o.cancel(ctx)
		shown := []object{}
		for _, one := range results {
			shown = append(shown, object{"uid": one.UID, "site": one.Site, "outcome": one.Outcome, "may_have_run": one.MayHaveRun})
		}
		return report(object{"results": shown}, err)
	case "where":
		rows, err := o.where(ctx)
		shown := []object{}
		for _, row := range rows {
			shown = append(shown, object{"site": row.Site, "state": row.State, "since": unixOrNil(row.Since), "why": row.Why,
				"work": row.Work, "key": row.Key, "uid": row.UID, "command": row.Command, "due": unixOrNil(row.Due)})
		}
		return report(object{"rows": shown}, err)
	case "due":
		err := client.(*rmb.FakeGateway).RunScheduled(ctx, o.NotBefore)
		defer func() { ran = nil }()
		return report(object{"ran": ran}, err)
	case "calls":
		return o.callAtOnce(ctx)
	case "many":
		return o.callMany(ctx)
	case "send":
		options := rmb.SendOptions{Timeout: duration(o.Timeout), Keep: duration(o.Keep), Key: o.Key, OrderingKey: o.OrderingKey, Traceparent: o.Traceparent, NotBefore: o.NotBefore, Replace: o.Replace, Supersede: o.Supersede, File: o.File}
		receipt, err := client.Send(ctx, o.Site, o.Command, o.payload(), &options)
		return report(object{"uid": receipt.UID}, err)
	}
	return o.result(client.Call(ctx, o.Site, o.Command, o.payload(), o.options()))
}

func (o operation) cancel(ctx context.Context) ([]rmb.CancelResult, error) {
	options := &rmb.CancelOptions{Timeout: duration(o.Timeout), InOrder: o.InOrder}
	if o.UID != "" {
		return client.Cancel(ctx, o.UID, options)
	}
	result, err := client.CancelKey(ctx, o.Site, o.Key, options)
	return []rmb.CancelResult{result}, err
}

func (o operation) where(ctx context.Context) ([]rmb.Row, error) {
	options := o.Filters.WhereOptions
	options.OlderThan, options.Timeout = duration(o.Filters.OlderSeconds), duration(o.Timeout)
	if o.Filters.Key != nil {
		return client.(rmb.Tracker).WhereKey(ctx, *o.Filters.Key, &options)
	}
	return client.(rmb.Tracker).Where(ctx, &options)
}

func unixOrNil(moment time.Time) any {
	if moment.IsZero() {
		return nil
	}
	return moment.Unix()
}

func (o operation) callAtOnce(ctx context.Context) object {
	results := make([]any, len(o.Values))
	var calls sync.WaitGroup
	for index := range o.Values {
		calls.Add(1)
		go func(index int) {
			defer calls.Done()
			results[index] = o.result(client.Call(ctx, o.Site, o.Command, o.Values[index], o.options()))["result"]
		}(index)
	}
	calls.Wait()
	return object{"results": results}
}

func (o operation) callMany(ctx context.Context) object {
	sites := make([]string, 1)
	if json.Unmarshal(o.Sites, &sites[0]) != nil {
		json.Unmarshal(o.Sites, &sites)
	}
	outcomes, err := client.CallMany(ctx, sites, o.Command, o.payload(), o.options())
	reports := make([]object, len(outcomes))
	for index, outcome := range outcomes {
		reports[index] = o.result(outcome.Result, outcome.Err)
		reports[index]["site"] = outcome.Site
	}
	return report(object{"outcomes": reports}, err)
}

func (o operation) options() *rmb.CallOptions {
	return &rmb.CallOptions{Timeout: duration(o.Timeout), FailFast: o.FailFast, NeedWorker: o.NeedWorker, Traceparent: o.Traceparent}
}

func (o operation) payload() any {
	switch {
	case o.Value != "":
		return value(o.Value)
	case o.JSON != nil:
		return o.JSON
	case o.Text != nil:
		return rmb.Text(*o.Text)
	case o.Bytes != nil:
		return o.Bytes
	}
	return nil
}

func (o operation) result(result rmb.Payload, err error) object {
	var value any
	switch {
	case o.As == "text":
		value = result.String()
	case o.As == "bytes":
		value = result.Data
	case err == nil:
		err = result.Decode(&value)
	}
	return report(object{"result": value}, err)
}

func report(success object, err error) object {
	if err == nil {
		return success
	}
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		log.Printf("%v (%#v)", cause, cause)
	}
	var failure *rmb.Error
	if errors.As(err, &failure) {
		return object{"error": object{"code": failure.Code, "message": failure.Message, "may_have_run": failure.MayHaveRun, "uid": failure.UID}}
	}
	return object{"error": object{"code": nil, "message": err.Error(), "may_have_run": nil}}
}
