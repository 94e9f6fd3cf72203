package rmb

import (
	"context"
	"strings"
	"time"
)

var (
	allStates  = []string{"waiting", "scheduled", "delivered", "failed", "handled", "cancelled"}
	openStates = allStates[:4]
)

// Where lists the sent messages. One is "delivered" while its handler runs, and never "waiting".
func (g *FakeGateway) Where(_ context.Context, options *WhereOptions) ([]Row, error) {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	var rows []Row
	for _, one := range g.sent {
		if one.first == one {
			rows = append(rows, one.row)
		}
	}
	return selectRows(rows, options, openStates)
}

// WhereKey returns the latest message with this key, for each site.
func (g *FakeGateway) WhereKey(_ context.Context, key string, options *WhereOptions) ([]Row, error) {
	if key == "" {
		return nil, invalid(emptyKeyText)
	}
	g.mutex.Lock()
	defer g.mutex.Unlock()
	var rows []Row
	hasRow := map[string]bool{}
	for index := len(g.sent) - 1; index >= 0; index-- {
		if one := g.sent[index]; one.first == one && one.Key == key && !hasRow[one.site] {
			hasRow[one.site] = true
			rows = append(rows, g.rowOfKey(one.row))
		}
	}
	return selectRows(rows, options, allStates)
}

func (g *FakeGateway) rowOfKey(row Row) Row {
	if row.State == "cancelled" {
		row.Work = "not run"
		if g.hasVersionRun(row.Site, row.Key) {
			row.Work = "may be done"
		}
	}
	return row
}

func selectRows(rows []Row, options *WhereOptions, states []string) (selected []Row, err error) {
	if options == nil {
		options = &WhereOptions{}
	}
	if len(options.States) > 0 {
		states = options.States
	}
	for _, state := range states {
		if !contains(allStates, state) {
			return nil, invalid("States must have some of: " + strings.Join(allStates, ", "))
		}
	}
	for _, row := range rows {
		hasSite := len(options.Sites) == 0 || contains(options.Sites, row.Site)
		hasCommand := options.Command == "" || options.Command == row.Command
		if hasSite && hasCommand && contains(states, row.State) && time.Since(row.Since) >= options.OlderThan {
			selected = append(selected, row)
		}
	}
	return selected, nil
}

func contains(texts []string, wanted string) bool {
	for _, text := range texts {
		if text == wanted {
			return true
		}
	}
	return false
}

func (m *sentMessage) setState(state string) {
	m.row = Row{Site: m.site, State: state, Since: time.Now(), Key: m.Key, UID: m.ref, Command: m.command, Due: m.NotBefore}
}
