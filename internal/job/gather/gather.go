// Package gather lets the parts of a step exchange data: each contributes a piece, and all get every piece.
//
// A meeting is in the memory of one daemon. A participant may repeat its call, so a meeting survives the loss of a
// connection, and that of the daemon until the first participant has its answer. Meetings of different users are separate.
package gather

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// poll is how long one call waits for the other participants.
	poll = 10 * time.Second
	// keep is how long a meeting outlasts its last call.
	keep = time.Minute

	// maxName bounds a meeting's name, in bytes.
	maxName = 64
	// maxCount bounds the participants of a meeting, which are nodes.
	maxCount = 4096
	// maxMeeting bounds the bytes of a meeting, so that its answer fits into one message.
	maxMeeting = 3 << 20
	// maxUser bounds the bytes of one user's meetings.
	maxUser = 64 << 20
	// overhead is the bytes that each place in a meeting counts as, and a meeting as many again.
	overhead = 256
)

// Table has a daemon's meetings. The zero value is ready for use.
type Table struct {
	mu       sync.Mutex // guards what follows, and the meetings
	meetings map[key]*meeting
	used     map[uint32]int
}

type key struct {
	uid  uint32
	name string
}

type meeting struct {
	pieces   [][]byte // not changed once complete is closed
	missing  int
	size     int
	complete chan struct{}
	expiry   *time.Timer
}

// Join contributes to a meeting and returns all its pieces. After an error of class Stale, the caller repeats the call.
func (t *Table) Join(ctx context.Context, uid uint32, g *jobapi.Gather) ([][]byte, error) {
	m, err := t.enter(uid, g)
	if m == nil {
		return nil, err
	}
	wait := time.NewTimer(poll)
	defer wait.Stop()
	select {
	case <-m.complete:
		return m.pieces, nil
	case <-wait.C:
	case <-ctx.Done():
	}
	return nil, errs.E(errs.Stale, "", "", "some tasks have not arrived yet")
}

func (t *Table) enter(uid uint32, g *jobapi.Gather) (*meeting, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := key{uid, g.Name}
	m, more := t.meetings[k], len(g.Data)
	switch {
	case len(g.Name) > maxName, g.Count < 1, g.Count > maxCount, g.Index < 0, g.Index >= g.Count, m != nil && len(m.pieces) != g.Count:
		return nil, errs.E(errs.Invalid, "", "", "invalid name, place or size of an exchange between tasks")
	case g.Peek && (m == nil || m.missing > 0):
		return nil, nil
	case m == nil:
		m, more = &meeting{pieces: make([][]byte, g.Count), missing: g.Count, complete: make(chan struct{})}, more+overhead*(g.Count+1)
	case m.pieces[g.Index] != nil:
		m.expiry.Reset(keep)
		return m, nil
	}
	if m.size+more > maxMeeting || t.used[uid]+more > maxUser {
		return nil, errs.E(errs.TooLarge, "", "", "the tasks exchange too much data; the limits are %d MiB at once and %d MiB a minute", maxMeeting>>20, maxUser>>20)
	}
	if t.meetings == nil {
		t.meetings, t.used = map[key]*meeting{}, map[uint32]int{}
	}
	if m.expiry == nil {
		t.meetings[k], m.expiry = m, time.AfterFunc(keep, func() { t.remove(k, m) })
	}
	m.expiry.Reset(keep)
	m.pieces[g.Index], m.size = append([]byte{}, g.Data...), m.size+more
	t.used[uid] += more
	if m.missing--; m.missing == 0 {
		close(m.complete)
	}
	return m, nil
}

func (t *Table) remove(k key, m *meeting) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.meetings[k] != m {
		return
	}
	delete(t.meetings, k)
	if t.used[k.uid] -= m.size; t.used[k.uid] == 0 {
		delete(t.used, k.uid)
	}
}
