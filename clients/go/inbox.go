package rmb

import (
	"context"
	"regexp"
	"sync"
)

var explainedUID = regexp.MustCompile("`rmb-peer where (\\S+)`$")

// response is an entry of the reply list.
type response struct {
	Payload
	Ref         string
	Member      string
	Expected    int
	UID         string
	Receipt     string
	Err         *ServiceError
	Explanation string
	NotRun      bool `json:"not_run"`
}

func (r response) failure() error {
	if r.Err == nil {
		return nil
	}
	failure := &Error{Code: r.Err.Code, Message: r.Err.Message, MayHaveRun: !r.NotRun, UID: r.UID}
	if r.Explanation != "" {
		failure.Message += ": " + r.Explanation
	}
	if named := explainedUID.FindStringSubmatch(r.Explanation); named != nil {
		failure.UID = named[1]
	}
	return failure
}

// collection holds the first response of each site to one request.
type collection struct {
	responses    []response
	hasResponded map[string]bool
	complete     chan struct{}
}

// inbox reads the reply list while requests are open. It removes only what it has read, so a lost reply loses nothing.
type inbox struct {
	link      *link
	list      string
	wakeUp    chan struct{}
	mutex     sync.Mutex // guards the fields below
	open      map[string]*collection
	readError error
}

func newInbox(target *server, list string) *inbox {
	return &inbox{link: newLink(target), list: list, wakeUp: make(chan struct{}, 1), open: map[string]*collection{}}
}

// expect opens a request. The channel signals that all its sites have responded.
func (i *inbox) expect(ref string) <-chan struct{} {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	i.open[ref] = &collection{hasResponded: map[string]bool{}, complete: make(chan struct{}, 1)}
	return i.open[ref].complete
}

// collect closes a request, and returns its responses.
func (i *inbox) collect(ref string) []response {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	responses := i.open[ref].responses
	delete(i.open, ref)
	return responses
}

// explanation returns the end of a timeout's message.
func (i *inbox) explanation() string {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	if i.readError == nil {
		return ""
	}
	return "; cannot read responses from Redis: " + i.readError.Error()
}

func (i *inbox) wake() {
	notify(i.wakeUp)
}

func (i *inbox) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-i.wakeUp:
		case <-ctx.Done():
			return
		}
		err := i.read(ctx)
		i.mutex.Lock()
		i.readError = err
		if len(i.open) > 0 {
			i.wake()
		}
		i.mutex.Unlock()
		if err != nil {
			pause(ctx, shortPause)
		}
	}
}

// read waits for a response, and then empties the list. After an error, some responses are read twice.
func (i *inbox) read(ctx context.Context) error {
	keys := []string{i.list}
	var batch []string
	oldest, err := i.link.do(ctx, "BLMOVE", i.list, i.list, "RIGHT", "RIGHT", blockSeconds)
	if entry, hasArrived := oldest.(string); hasArrived && err == nil {
		batch = []string{entry}
	}
	if err != nil { // a full Redis rejects BLMOVE
		pause(ctx, shortPause)
		batch, err = i.link.step(ctx, keys, "read", "", 0).StringSlice()
	}
	for len(batch) > 0 {
		for _, entry := range batch {
			i.deliver(entry)
		}
		batch, err = i.link.step(ctx, keys, "read", digest(batch[0]), len(batch)).StringSlice()
	}
	return err
}

func (i *inbox) deliver(entry string) {
	var one response
	if err := parseEntry(entry, &one); err != nil {
		one.Err = &ServiceError{codeFailed, "cannot decode the response: " + err.Error()}
	}
	i.mutex.Lock()
	defer i.mutex.Unlock()
	waiting := i.open[one.Ref]
	if waiting == nil || waiting.hasResponded[one.Member] {
		return
	}
	waiting.hasResponded[one.Member] = true
	waiting.responses = append(waiting.responses, one)
	if len(waiting.responses) >= one.Expected {
		notify(waiting.complete)
	}
}

func notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}
