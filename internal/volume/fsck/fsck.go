package fsck

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// Config holds the dependencies of a Checker.
type Config struct {
	Self     ids.Node
	RPC      *rpc.Endpoint
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *members.Tracker
	Callers  *access.Callers
	Layout   *volumes.Layout
	Pieces   *block.Checker
	Journals *block.Journals
	Volumes  *volumes.Service
}

// Checker coordinates checks, and checks the local replicas for other nodes.
type Checker struct {
	cfg   Config
	scans *scans
}

// New creates the Checker and registers its handlers.
func New(cfg Config) *Checker {
	ck := &Checker{cfg: cfg}
	ck.scans = newScans(ck.scanReplica)
	cfg.RPC.Handle(methodScan, ck.scans.serve)
	cfg.RPC.Handle(methodCurrent, ck.serveCurrent)
	return ck
}

// Run waits until ctx ends, and then ends the scans of the local replicas.
func (ck *Checker) Run(ctx context.Context) error {
	<-ctx.Done()
	ck.scans.close()
	return nil
}

// syncLimit bounds the wait for a replica to catch up before it is checked.
const syncLimit = 30 * time.Second

// methodCurrent takes a volumeMsg, and returns when the node knows which blocks the volume references.
const methodCurrent = "node.current"

type volumeMsg struct {
	Volume ids.Volume `cbor:"1,keyasint"`
}

// checkedNames is what a node finds in its replica.
type checkedNames struct {
	Faults []nameFault `cbor:"1,keyasint,omitempty"`
	More   uint64      `cbor:"2,keyasint,omitempty"` // that are not among them
}

// nameFault is a flaw in the names and files of a volume, or of a snapshot.
type nameFault struct {
	Snapshot string    `cbor:"1,keyasint,omitempty"`
	Path     string    `cbor:"2,keyasint,omitempty"` // in the volume; empty: the root, or it has none
	Flaw     meta.Flaw `cbor:"3,keyasint"`
}

// maxFaults is how many faults of a volume are listed; others are counted.
const maxFaults = 1000

func (ck *Checker) serveCurrent(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q volumeMsg
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	return nil, nil, ck.cfg.Journals.ReadJournal(ctx, q.Volume)
}

// scanReplica runs a scan of this node's replica. tell is called with how many keys were read since.
func (ck *Checker) scanReplica(ctx context.Context, q scanRequest, tell func(keys int)) (r scanReply, err error) {
	uctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	if err := ck.cfg.Replicas.Sync(uctx, q.Volume); err != nil {
		return r, err
	}
	if q.Locate == nil {
		r.Checked, err = ck.checkNames(ctx, q, tell)
		return r, err
	}
	err = ck.cfg.Replicas.View(q.Volume, func(now meta.View) (err error) {
		r.Located, err = locate(now, q.Locate, func() bool { tell(1); return ctx.Err() == nil })
		return err
	})
	return r, cmp.Or(context.Cause(ctx), err)
}

// checkNames holds this node's replica of a volume against the invariants.
func (ck *Checker) checkNames(ctx context.Context, q scanRequest, tell func(keys int)) (r checkedNames, err error) {
	err = ck.cfg.Replicas.View(q.Volume, func(now meta.View) error {
		look := func(snapshot string, view meta.View) error {
			var flaws []meta.Flaw
			var inos []ids.Inode
			err := view.Check(func(f meta.Flaw) {
				if len(r.Faults)+len(flaws) >= maxFaults {
					r.More++
					return
				}
				flaws, inos = append(flaws, f), append(inos, f.Ino)
			}, func(keys int) bool { tell(keys); return ctx.Err() == nil })
			if err != nil || len(flaws) == 0 {
				return err
			}
			var at map[ids.Inode]string
			if slices.Max(inos) != 0 {
				at, err = view.Paths(inos)
			}
			for _, f := range flaws {
				r.Faults = append(r.Faults, nameFault{snapshot, at[f.Ino], f})
			}
			return err
		}
		if err := look("", now); err != nil || !q.Snapshots {
			return err
		}
		ss, err := now.Snapshots()
		for _, s := range ss {
			if tell(1); err == nil && ctx.Err() == nil {
				err = look(s.Name, now.At(s))
			}
		}
		return err
	})
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return r, err
}

// check is one run of unum fsck.
type check struct {
	*Checker
	read, repair bool
	all          bool // list more than maxFaults damaged files
	send         func(*api.CheckResponse) error
	silent       map[ids.Node]error // why they are asked no more
}

// Check runs a check and streams its progress and findings.
func (ck *Checker) Check(req *api.CheckRequest, s grpc.ServerStreamingServer[api.CheckResponse]) error {
	ctx := s.Context()
	if err := ck.cfg.Callers.RequireAdmin(ctx, "check volumes"); err != nil {
		return errs.Wrap(err, "check volumes", "")
	}
	all, err := ck.cfg.Volumes.All(ctx)
	if err != nil {
		return errs.Wrap(err, "check volumes", "")
	}
	for _, name := range req.Volumes {
		if !slices.ContainsFunc(all, func(v state.Volume) bool { return v.Name == name }) {
			return errs.E(errs.NotFound, "check volume", name, "there is no such volume").WithRemedy("unum volume list")
		}
	}
	c := &check{Checker: ck, read: req.Read, repair: req.Repair, all: req.All, send: s.Send, silent: map[ids.Node]error{}}
	for _, p := range ck.cfg.Catalog.Holders() {
		if !ck.cfg.Tracker.Alive(p) {
			c.silent[p] = errs.E(errs.Unavailable, "", "", "it does not answer")
		}
	}
	for _, v := range all {
		if v.State != state.VolumeMounted || len(req.Volumes) > 0 && !slices.Contains(req.Volumes, v.Name) {
			continue
		}
		err := c.volume(ctx, v)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if _, there := ck.cfg.Catalog.Volume(v.ID); v.ID != 0 && !there { // deleted meanwhile
			continue
		}
		if err != nil {
			err = c.send(&api.CheckResponse{Fault: &api.Fault{Volume: api.Text(v.Name), State: stateUnknown, Remedy: "unum status",
				Text: fmt.Sprintf("volume %s could not be checked completely: %s", v.Name, errs.Line(err))}})
		}
		if err != nil {
			return err
		}
	}
	for _, p := range c.missed() {
		if err := c.send(&api.CheckResponse{Fault: &api.Fault{State: stateUnknown, Remedy: "unum nodes; run unum fsck again when the node is back",
			Text: api.Text(fmt.Sprintf("the data on %s was not checked: %s", c.name(p), errs.Line(c.silent[p])))}}); err != nil {
			return err
		}
	}
	return nil
}

// missed returns the nodes that may have what was not found. One that is joining has nothing alone.
func (c *check) missed() (out []ids.Node) {
	for _, m := range c.cfg.Catalog.Members() {
		if m.State != state.Joining && c.silent[m.ID] != nil {
			out = append(out, m.ID)
		}
	}
	return out
}

// The states of an api.Fault.
const (
	stateLeft    = "left"
	stateMended  = "mended"
	stateUnknown = "unknown"
)

// name is how people know a node.
func (c *check) name(p ids.Node) string {
	if h := c.cfg.Catalog.Hostname(p); h != "" && h != p.String() {
		return fmt.Sprintf("%v (%s)", p, h)
	}
	return p.String()
}

func (c *check) names(nodes []ids.Node) string {
	var out []string
	for _, p := range nodes {
		out = append(out, c.name(p))
	}
	return strings.Join(out, ", ")
}

func (c *check) doing(format string, args ...any) error {
	return c.send(&api.CheckResponse{Doing: api.Text(fmt.Sprintf(format, args...))})
}

// volume checks one.
func (c *check) volume(ctx context.Context, v state.Volume) error {
	done := &api.CheckedVolume{Name: api.Text(v.Name)}
	if err := c.metadata(ctx, v, done); err != nil {
		return err
	}
	if err := c.blocks(ctx, v, done); err != nil {
		return err
	}
	if err := c.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) error {
		u, err := now.Stat()
		done.Files = u.Inodes - min(u.Inodes, 1) // without the root, as in unum df
		return err
	}); err != nil {
		return err
	}
	return c.send(&api.CheckResponse{Volume: done})
}

// metadata makes the nodes that have a replica of a volume check it.
func (c *check) metadata(ctx context.Context, v state.Volume, done *api.CheckedVolume) error {
	var mu sync.Mutex // over the following
	found := map[nameFault][]ids.Node{}
	var order []nameFault
	var asked []ids.Node
	failed := map[ids.Node]error{}
	take := func(p ids.Node, r checkedNames, err error) {
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failed[p] = err
			return
		}
		asked = append(asked, p)
		done.More = max(done.More, r.More)
		for _, f := range r.Faults {
			if found[f] == nil {
				order = append(order, f)
			}
			found[f] = append(found[f], p)
		}
	}
	holders := c.cfg.Replicas.Holders(v.ID)
	q, read := newScanRequest(v.ID), map[ids.Node]uint64{}
	q.Snapshots = c.read
	sent := c.doing("volume %s: reading its replicas", v.Name)
	c.each(ctx, holders, func(p ids.Node) error {
		r, err := c.scan(ctx, p, q, func(keys uint64) {
			mu.Lock()
			defer mu.Unlock()
			if read[p] = keys; sent == nil {
				sent = c.doing("volume %s: %d names and files read", v.Name, slices.Min(slices.Collect(maps.Values(read))))
			}
		})
		if err == nil || errs.Has(err, errs.Corrupt) {
			take(p, r.Checked, err)
			return nil
		}
		return unlessGone(err)
	})
	if len(asked)+len(failed) == 0 {
		if i := slices.IndexFunc(holders, func(p ids.Node) bool { return c.silent[p] != nil }); i >= 0 {
			return errs.Wrap(c.silent[holders[i]], "", c.name(holders[i]))
		}
		return errs.E(errs.Unavailable, "", "", "no node has checked a replica")
	}
	rebuilt := false
	if c.repair && sent == nil && slices.ContainsFunc(order, func(f nameFault) bool { return f.Flaw.Index }) {
		sent = c.rebuildIndex(ctx, v)
		rebuilt = sent == nil
	}
	for p, err := range failed {
		if sent == nil {
			sent = c.send(&api.CheckResponse{Fault: &api.Fault{Volume: api.Text(v.Name), State: stateLeft, Remedy: "restart unum on " + c.name(p) + ": its error message says what to do",
				Text: api.Text(fmt.Sprintf("%s cannot read its replica of the metadata of volume %s: %s", c.name(p), v.Name, errs.Line(err)))}})
		}
	}
	slices.Sort(asked)
	for _, f := range order {
		nodes := found[f]
		slices.Sort(nodes)
		text := c.subject(ctx, v, f.Snapshot, f.Path, f.Flaw.Ino) + " " + f.Flaw.What
		remedy := "this cannot be repaired in place and is a bug in unum, so please report it; copy the readable files to a new volume (unum volume create)"
		if len(nodes) < len(asked) {
			text += fmt.Sprintf(", according to %s; the replicas on other nodes are correct", c.names(nodes))
			remedy = fmt.Sprintf("sudo unum leave on %s, then join again: the node receives a copy of the other nodes' data", c.names(nodes))
		}
		st := stateLeft
		if f.Flaw.Index && rebuilt {
			text, remedy, st = text+"; it has been rebuilt", "", stateMended
		} else if f.Flaw.Index {
			remedy = "sudo unum fsck --repair rebuilds the index; until then it can make blocks look unused"
		}
		if sent == nil {
			sent = c.send(&api.CheckResponse{Fault: &api.Fault{Volume: api.Text(v.Name), Snapshot: api.Text(f.Snapshot), Inode: uint64(f.Flaw.Ino), Path: []byte(c.path(ctx, v, f.Snapshot, f.Path)),
				Text: api.Text(text), Remedy: api.Text(remedy), State: st}})
		}
	}
	return sent
}

// rebuildIndex makes all replicas of a volume build their index again, and waits while that makes progress.
func (c *check) rebuildIndex(ctx context.Context, v state.Volume) error {
	start, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	_, err := c.cfg.Replicas.CallLeader(start, v, server.MethodReindex, server.Caller{Group: v.ID.Group()}, nil)
	if err == nil {
		err = c.cfg.Replicas.Sync(start, v.ID)
	}
	for last, moved := -1, time.Now(); err == nil; clock.Sleep(ctx, checkPause) {
		percent := 0
		err = c.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) (err error) { percent, err = now.IndexProgress(); return err })
		switch {
		case err != nil || percent == 100:
			return err
		case percent != last:
			last, moved = percent, time.Now()
		case time.Since(moved) > rebuildStall:
			return errs.E(errs.Timeout, "", "", "the new index has stayed at %d%% for %v", percent, rebuildStall)
		}
		err = cmp.Or(context.Cause(ctx), c.doing("volume %s: rebuilding the index, %d%%", v.Name, percent))
	}
	return err
}

// rebuildStall is how long the percentage of a rebuild may stay the same. It does so for all that snapshots keep.
const rebuildStall = time.Hour

// unlessGone is err, but for that of a volume that was deleted meanwhile.
func unlessGone(err error) error {
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}

// path returns the absolute path of a volume's file, or "" if it is unknown.
func (c *check) path(ctx context.Context, v state.Volume, snap, file string) string {
	at := c.cfg.Volumes.Path(ctx, v)
	if at == "" || file == "" {
		return ""
	}
	if snap != "" {
		return path.Join(at, snapshot.Name, snap, file)
	}
	return path.Join(at, file)
}

// subject names a file in a sentence.
func (c *check) subject(ctx context.Context, v state.Volume, snapshot, file string, ino ids.Inode) string {
	switch p := c.path(ctx, v, snapshot, file); {
	case p != "":
		return p
	case ino == 0:
		return "volume " + v.Name
	case snapshot != "":
		return fmt.Sprintf("inode %d in snapshot %s of volume %s", ino, snapshot, v.Name)
	}
	return fmt.Sprintf("inode %d of volume %s", ino, v.Name)
}
