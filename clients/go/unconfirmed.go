package rmb

import (
	"errors"
	"sync"
)

const (
	namedMax = 256
	leftMax  = 10_000 // messages that are remembered although Send has failed, because a gateway may still take them
)

// unconfirmed has a client's messages with a key and no receipt. A cancellation names them, or it could miss them.
type unconfirmed struct {
	mutex sync.Mutex
	byKey map[string][]string // their refs, the oldest first
	left  [][2]string         // key and ref
}

// begin remembers a message. The returned function takes the error with which its exchange has ended.
func (u *unconfirmed) begin(r *request) (end func(error)) {
	key, hasKey := r.fields["key"].(string)
	if !hasKey {
		return func(error) {}
	}
	u.mutex.Lock()
	defer u.mutex.Unlock()
	if u.byKey == nil {
		u.byKey = map[string][]string{}
	}
	u.byKey[key] = append(u.byKey[key], r.ref)
	return func(err error) { u.end(key, r.ref, err) }
}

func (u *unconfirmed) end(key, ref string, err error) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	var failure *Error
	if !errors.As(err, &failure) || !failure.MayHaveRun {
		u.forget(key, ref)
	} else if u.left = append(u.left, [2]string{key, ref}); len(u.left) > leftMax {
		u.forget(u.left[0][0], u.left[0][1])
		u.left = u.left[1:]
	}
}

func (u *unconfirmed) refs(key string) []string {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	refs := u.byKey[key]
	if len(refs) > namedMax {
		refs = refs[len(refs)-namedMax:]
	}
	return append([]string{}, refs...)
}

func (u *unconfirmed) forget(key, ref string) {
	refs := u.byKey[key]
	for index, one := range refs {
		if one == ref {
			u.byKey[key] = append(refs[:index], refs[index+1:]...)
			break
		}
	}
	if len(u.byKey[key]) == 0 {
		delete(u.byKey, key)
	}
}
