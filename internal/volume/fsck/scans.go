package fsck

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A scan of a replica takes as long as the volume is large, so it has no time limit. The coordinator polls it instead,
// which shows its progress and survives a broken connection.

const (
	// pollWait is how long a poll waits for the scan to end.
	pollWait = time.Second
	// pollLimit bounds one poll.
	pollLimit = 30 * time.Second
	// abandonAfter is how long a scan or its result is kept without a poll.
	abandonAfter = 2 * time.Minute
	// stallLimit is how long a scan may read nothing.
	stallLimit = 5 * time.Minute
	// maxScans bounds the scans that a node runs at a time, each of which takes about 40 MB.
	maxScans = 16
)

// methodScan takes a scanRequest and returns a scanReply.
const methodScan = "node.scan"

// scanRequest starts a scan of a replica, or with the same ID polls it.
type scanRequest struct {
	ID     uint64     `cbor:"1,keyasint"`
	Volume ids.Volume `cbor:"2,keyasint"`

	Snapshots bool     `cbor:"3,keyasint,omitempty"` // check these too, which takes as long for each
	Locate    []fileID `cbor:"4,keyasint,omitempty"` // find these files' paths instead of checking
}

type scanReply struct {
	Keys    uint64       `cbor:"1,keyasint,omitempty"` // read so far
	Done    bool         `cbor:"2,keyasint,omitempty"`
	Checked checkedNames `cbor:"3,keyasint,omitempty"`
	Located []location   `cbor:"4,keyasint,omitempty"` // for each of Locate
}

// scans are the scans that run on this node.
type scans struct {
	do func(ctx context.Context, q scanRequest, tell func(keys int)) (scanReply, error)

	life context.Context // of all scans
	end  context.CancelFunc
	wg   sync.WaitGroup

	mu   sync.Mutex
	byID map[uint64]*scan
}

func newScans(do func(context.Context, scanRequest, func(int)) (scanReply, error)) *scans {
	s := &scans{do: do, byID: map[uint64]*scan{}}
	s.life, s.end = context.WithCancel(context.Background())
	return s
}

// close ends all scans and waits for them.
func (s *scans) close() {
	s.mu.Lock()
	s.end()
	s.mu.Unlock()
	s.wg.Wait()
}

type scan struct {
	keys    atomic.Uint64
	cancel  context.CancelFunc
	abandon *time.Timer
	done    chan struct{} // closed when the rest is set
	reply   scanReply
	err     error
}

func (s *scans) serve(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q scanRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	r, err := s.poll(ctx, q)
	return r, nil, err
}

func (s *scans) poll(ctx context.Context, q scanRequest) (scanReply, error) {
	x, err := s.start(q)
	if err != nil {
		return scanReply{}, err
	}
	wait := time.NewTimer(pollWait)
	defer wait.Stop()
	select {
	case <-x.done:
		s.forget(q.ID, x) // if this reply is lost, the next poll starts again
		return x.reply, x.err
	case <-wait.C:
		return scanReply{Keys: x.keys.Load()}, nil
	case <-ctx.Done():
		return scanReply{}, context.Cause(ctx)
	}
}

// start returns the request's scan, and starts it if it is new.
func (s *scans) start(q scanRequest) (*scan, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x := s.byID[q.ID]; x != nil {
		x.abandon.Reset(abandonAfter)
		return x, nil
	}
	if s.life.Err() != nil {
		return nil, errs.E(errs.Unavailable, "", "", "the node is shutting down")
	}
	if len(s.byID) >= maxScans {
		return nil, errs.E(errs.Busy, "", "", "%d other checks are running", len(s.byID))
	}
	ctx, cancel := context.WithCancel(s.life)
	x := &scan{cancel: cancel, done: make(chan struct{})}
	x.abandon = time.AfterFunc(abandonAfter, func() { s.forget(q.ID, x) })
	s.byID[q.ID] = x
	s.wg.Go(func() {
		defer close(x.done)
		x.reply, x.err = s.do(ctx, q, func(keys int) { x.keys.Add(uint64(keys)) })
		x.reply.Keys, x.reply.Done = x.keys.Load(), true
	})
	return x, nil
}

func (s *scans) forget(id uint64, x *scan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x.abandon.Stop()
	if x.cancel(); s.byID[id] == x {
		delete(s.byID, id)
	}
}

// follow polls a scan until it has ended, and tells its progress. Calling it again with the same request continues.
func follow(ctx context.Context, poll func(context.Context) (scanReply, error), tell func(keys uint64)) (scanReply, error) {
	for keys, moved := uint64(0), time.Now(); ; {
		pctx, cancel := context.WithTimeout(ctx, pollLimit)
		r, err := poll(pctx)
		if cancel(); err != nil || r.Done {
			return r, err
		}
		if r.Keys != keys {
			keys, moved = r.Keys, time.Now()
		} else if time.Since(moved) > stallLimit {
			return r, errs.E(errs.Timeout, "", "", "its check has read nothing for %v", stallLimit)
		}
		tell(keys)
	}
}

func newScanRequest(v ids.Volume) scanRequest { return scanRequest{ID: rand.Uint64(), Volume: v} }

// scan runs a scan on a node that has a replica.
func (c *check) scan(ctx context.Context, p ids.Node, q scanRequest, tell func(keys uint64)) (scanReply, error) {
	return follow(ctx, func(ctx context.Context) (r scanReply, err error) {
		_, err = c.cfg.RPC.Call(ctx, p, methodScan, q, nil, &r)
		return r, err
	}, tell)
}
