// Package logcopy keeps copies of the end of each detached job's output on other nodes, so that it can be read
// while the job's node is down. A copy is a directory like the job's own (package jobdir), and is removed
// after that has been removed.
package logcopy

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/proto"
)

const (
	methodCopy    = "job.copy"    // more of a copy
	MethodStatus  = "job.copied"  // how much of one a node has
	methodDropped = "job.dropped" // which jobs' output their node has no more
	MethodRemove  = "job.uncopy"  // a job is forgotten
)

const (
	// copies is how many other nodes get one: with the job's own as many as have a file.
	copies = 2
	// Most bounds the copy of a stream, in bytes, and so what is sent of it at a time.
	Most = 4 << 20
	// copyPart is how many bytes go in one call.
	copyPart = 256 << 10
	// copyEvery is how often what is new is sent.
	copyEvery = 2 * time.Second
	// copyLimit bounds that for one job; so long its end waits for a node that does not answer.
	copyLimit = 2 * time.Second
	// pruneEvery is how often there is looked for copies that are to go.
	pruneEvery = time.Minute
)

// request brings bytes of a stream, or with none only says what the job is.
type request struct {
	Record jobstate.Job `cbor:"1,keyasint"`
	Has    [2]int64     `cbor:"2,keyasint"` // where the sender believes that the copy ends; if he is wrong he is only told
	Stream uint8        `cbor:"3,keyasint"`
	From   int64        `cbor:"4,keyasint"`           // where the bytes belong; beyond the end they begin the copy anew
	Whole  bool         `cbor:"5,keyasint,omitempty"` // the job prints no more
	Times  []byte       `cbor:"6,keyasint,omitempty"` // from logs.Times
}

// Status says what a node has of a job's output.
type Status struct {
	Record jobstate.Job `cbor:"1,keyasint"`
	Ends   [2]int64     `cbor:"2,keyasint"`
	Whole  bool         `cbor:"3,keyasint,omitempty"`
}

// jobList is the request of methodDropped, and its answer.
type jobList struct {
	Jobs []ids.Job `cbor:"1,keyasint"`
}

// Config is what New needs.
type Config struct {
	Self   ids.Node
	RPC    proto.RPC
	Log    *slog.Logger
	Dir    string // the node's data directory
	Output logs.Bound
	// Stores returns the live nodes that can keep copies. Nil: none can.
	Stores func() []ids.Node
	// Jobs returns the detached jobs that this node runs or remembers.
	Jobs func() map[ids.Job]jobstate.Job
}

// Copier sends copies of this node's jobs' output, and keeps those of other nodes.
type Copier struct {
	cfg  Config
	disk sync.Mutex // held while a copy on this node changes

	mu   sync.Mutex        // guards sent
	sent map[copyAt]Status // what the other nodes have answered
}

// New returns a Copier that does nothing until Register and Run are called.
func New(cfg Config) *Copier { return &Copier{cfg: cfg, sent: map[copyAt]Status{}} }

type copyAt struct {
	job  ids.Job
	node ids.Node
}

func (c *Copier) get(at copyAt) Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent[at]
}

func (c *Copier) set(at copyAt, has Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	has.Record = jobstate.Job{Incarnation: has.Record.Incarnation}
	c.sent[at] = has
}

// Register registers the RPC handlers.
func (c *Copier) Register() {
	c.cfg.RPC.Handle(methodCopy, c.handleCopy)
	c.cfg.RPC.Handle(MethodStatus, c.handleCopied)
	c.cfg.RPC.Handle(methodDropped, c.handleDropped)
	c.cfg.RPC.Handle(MethodRemove, c.handleUncopy)
}

// Dir returns the directory of this node's copy of a job's output.
func (c *Copier) Dir(id ids.Job) string {
	return filepath.Join(c.cfg.Dir, jobstate.LogCopiesDir, fmt.Sprint(uint64(id)))
}

// copyTo returns the nodes that are to have copies: the next ones by number, so that they seldom change.
func (c *Copier) copyTo() []ids.Node {
	if c.cfg.Stores == nil {
		return nil
	}
	all := slices.DeleteFunc(c.cfg.Stores(), func(n ids.Node) bool { return n == c.cfg.Self })
	slices.Sort(all)
	i, _ := slices.BinarySearch(all, c.cfg.Self)
	return slices.Concat(all[i:], all[:i])[:min(copies, len(all))]
}

// Run sends copies, and removes those of others, until ctx ends.
func (c *Copier) Run(ctx context.Context) {
	send, prune := time.NewTicker(copyEvery), time.NewTicker(pruneEvery)
	defer send.Stop()
	defer prune.Stop()
	for {
		select {
		case <-send.C:
			c.Send(ctx)
		case <-prune.C:
			c.Prune(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// Send brings the copies of all detached jobs up to date. A node that fails is left alone until the next time.
func (c *Copier) Send(ctx context.Context) {
	jobs := c.cfg.Jobs()
	c.mu.Lock()
	maps.DeleteFunc(c.sent, func(at copyAt, _ Status) bool { return jobs[at.job].ID == 0 })
	c.mu.Unlock()
	for _, n := range c.copyTo() {
		for _, r := range jobs {
			if r.Node != c.cfg.Self || r.State == 0 || r.State == jobstate.Waiting { // it has moved, or not begun
				continue
			}
			if err := c.sendCopy(ctx, n, r, r.State.Finished()); err != nil {
				c.cfg.Log.Debug("cannot copy job output", "job", r.ID, "to", n, "err", err)
				break
			}
		}
	}
}

// Complete completes the copies of a job that has ended here. It precedes the report of the end, after which
// the user may switch this machine off. Run repeats what fails.
func (c *Copier) Complete(r jobstate.Job) {
	if !r.Spec.Detached || r.Node != c.cfg.Self {
		return
	}
	var wg sync.WaitGroup
	for _, n := range c.copyTo() {
		wg.Go(func() { c.sendCopy(context.Background(), n, r, true) })
	}
	wg.Wait()
}

// sendCopy sends a node what it lacks of the end of a job's output. The error is that node's.
func (c *Copier) sendCopy(ctx context.Context, to ids.Node, r jobstate.Job, whole bool) error {
	at := copyAt{r.ID, to}
	has := c.get(at)
	if has.Record.Incarnation != r.Incarnation {
		has = Status{}
	}
	if has.Whole {
		return nil
	}
	dir := jobdir.Path(c.cfg.Dir, r.ID)
	mt, err := jobdir.Read(dir)
	missing := err != nil || mt.Record.Runs() != r.Runs()                                           // it has not begun, or its output has gone
	if missing || mt.Batch != nil && len(mt.Batch.Output[0]) > 0 && outputEnds(dir) == [2]int64{} { // its output goes to a file
		if r.State.Finished() {
			c.set(at, Status{Record: r, Whole: true})
		}
		return nil
	}
	r.Spec.Argv, r.Spec.Cwd, r.Receipt, r.Spec.Again = nil, nil, nil, nil
	ctx, cancel := context.WithTimeout(ctx, copyLimit)
	defer cancel()
	for ends := outputEnds(dir); ; {
		req := request{Record: r, Has: has.Ends}
		var data []byte
		for i := range ends {
			if len(data) == 0 && has.Ends[i] < ends[i] {
				req.Stream = uint8(i)
				req.From, data = tailPart(dir, i, has.Ends[i], ends[i])
				times, reach := logs.Times(dir, logs.Streams[i], req.From, req.From+int64(len(data)))
				req.Times, data = times, data[:reach-req.From]
			}
		}
		if req.Whole = whole && has.Ends[0] >= ends[0] && has.Ends[1] >= ends[1]; len(data) == 0 && !whole && has.Record.Incarnation != 0 {
			return nil
		}
		var now Status
		if _, err := c.cfg.RPC.Call(ctx, to, methodCopy, req, data, &now); err != nil {
			return err
		}
		c.set(at, now)
		if now.Whole || now.Ends == has.Ends || now.Record.Incarnation != r.Incarnation {
			return nil
		}
		has = now
	}
}

// tailPart returns the next bytes of a stream for a copy that ends at has, and where they begin.
func tailPart(dir string, stream int, has, end int64) (from int64, data []byte) {
	r := logs.NewReader(dir, logs.Streams[stream], max(has, end-Most))
	defer r.Close()
	data = make([]byte, min(end-r.At(), copyPart))
	n, gone, err := r.Read(data)
	if err != nil && err != io.EOF {
		return has, nil
	}
	data = data[:n]
	if line := bytes.IndexByte(data, '\n') + 1; has < end-Most && gone == 0 && line < n {
		data = data[line:]
	}
	return r.At() - int64(len(data)), data
}

// outputEnds returns where the streams in a directory end.
func outputEnds(dir string) (ends [2]int64) {
	for i, name := range logs.Streams {
		ends[i], _ = logs.NewReader(dir, name, 0).End()
	}
	return ends
}

// Read returns what is in a copy; nothing, if there is none.
func Read(dir string) Status {
	mt, err := jobdir.Read(dir)
	if err != nil {
		return Status{}
	}
	ends := outputEnds(dir)
	return Status{mt.Record, ends, mt.Whole != nil && *mt.Whole == ends}
}

// handleCopy adds to a copy, and answers with what is in it.
func (c *Copier) handleCopy(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r request
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	if int(r.Stream) >= len(logs.Streams) || len(data) > 0 && r.From < r.Has[r.Stream] {
		return nil, nil, errs.E(errs.Invalid, "", "", "invalid output range: stream %d from byte %d", r.Stream, r.From)
	}
	if c.cfg.Output.Short(c.cfg.Dir) {
		return nil, nil, errs.E(errs.Busy, "", "", "the disk of node %v is short of space", c.cfg.Self)
	}
	c.disk.Lock()
	defer c.disk.Unlock()
	dir := c.Dir(r.Record.ID)
	has := Read(dir)
	if has.Record.Incarnation > r.Record.Incarnation {
		return has, nil, nil
	}
	if has.Record.Runs() != r.Record.Runs() {
		if err := os.RemoveAll(dir); err != nil {
			return nil, nil, err
		}
		has = Status{}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, nil, err
	}
	fits := has.Ends == r.Has
	if fits && len(data) > 0 {
		b := c.cfg.Output
		b.Most = min(b.Most, Most)
		if err := logs.ExtendTimes(dir, logs.Streams[r.Stream], b, r.Times); err != nil {
			return nil, nil, err
		}
		if err := logs.Extend(dir, logs.Streams[r.Stream], b, r.From, data); err != nil {
			return nil, nil, err
		}
	}
	if whole := fits && r.Whole; whole || has.Record.Incarnation != r.Record.Incarnation {
		mt := jobdir.Meta{Record: r.Record}
		if whole {
			mt.Whole = &has.Ends
		}
		path := filepath.Join(dir, jobdir.MetaFile) // not synced: the job's end waits for this
		if err := os.WriteFile(path+".new", wire.MustMarshal(mt), 0o600); err != nil {
			return nil, nil, err
		}
		if err := os.Rename(path+".new", path); err != nil {
			return nil, nil, err
		}
	}
	return Read(dir), nil, nil
}

func (c *Copier) handleCopied(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.ListReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	return Read(c.Dir(r.Job)), nil, nil
}

func (c *Copier) handleUncopy(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.ForgetReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	return nil, nil, c.Remove(r.Job)
}

// Remove removes this node's copy of a job's output.
func (c *Copier) Remove(id ids.Job) error {
	c.disk.Lock()
	defer c.disk.Unlock()
	return os.RemoveAll(c.Dir(id))
}

func (c *Copier) handleDropped(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r jobList
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	r.Jobs = slices.DeleteFunc(r.Jobs, func(id ids.Job) bool {
		_, err := os.Stat(jobdir.Path(c.cfg.Dir, id))
		return !os.IsNotExist(err)
	})
	return r, nil, nil
}

// Prune removes the copies of what its node has no more, or that are old while that node does not answer, and the large
// ones while the disk is short of space.
func (c *Copier) Prune(ctx context.Context) {
	es, _ := os.ReadDir(filepath.Join(c.cfg.Dir, jobstate.LogCopiesDir))
	var drop []ids.Job
	all, old := map[ids.Node][]ids.Job{}, map[ids.Node][]ids.Job{}
	open := map[ids.Node][]string{} // of jobs that may run
	for _, e := range es {
		n, err := strconv.ParseUint(e.Name(), 10, 64)
		if err != nil {
			continue
		}
		id, dir := ids.Job(n), c.Dir(ids.Job(n))
		c.disk.Lock()
		mt, err := jobdir.Read(dir)
		c.disk.Unlock()
		st, serr := e.Info()
		if err != nil || serr != nil || c.cfg.Output.Short(dir) && logs.Size(dir) > logs.Little {
			drop = append(drop, id)
			continue
		}
		node := mt.Record.Node
		if mt.Whole == nil {
			open[node] = append(open[node], dir)
		}
		if all[node] = append(all[node], id); time.Since(st.ModTime()) > logs.KeepFor {
			old[node] = append(old[node], id)
		}
	}
	for node, jobs := range all {
		var gone jobList
		ask, cancel := context.WithTimeout(ctx, proto.AskTimeout)
		if _, err := c.cfg.RPC.Call(ask, node, methodDropped, jobList{jobs}, nil, &gone); err != nil {
			gone.Jobs = old[node]
		} else {
			for _, dir := range open[node] { // they do not age, however quiet they are
				os.Chtimes(dir, time.Time{}, time.Now())
			}
		}
		cancel()
		drop = append(drop, gone.Jobs...)
	}
	for _, id := range drop {
		if err := c.Remove(id); err != nil {
			c.cfg.Log.Warn("cannot remove the copy of a job's output", "job", id, "err", err)
		}
	}
}
