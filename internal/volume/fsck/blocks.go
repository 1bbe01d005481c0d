package fsck

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/block"
)

const (
	// checkPause is between two questions for the same copies: what was on its way at the first
	// is there at the second, or the node knows of it.
	checkPause = 500 * time.Millisecond
	// checkSure is how often in a row it has to be so before a copy is called missing, or lost.
	checkSure = 3
	// checkPatience is how long is waited for copies that are fetched, since the last one came.
	checkPatience = 30 * time.Second
)

// suspect is a block of which something seems to be wrong.
type suspect struct {
	name  ids.BlockName
	uses  []meta.Use
	none  int                     // how often in a row nobody had it
	lacks map[ids.Node]int        // how often in a row the node did not know that it lacks it
	wrong map[ids.Node]block.Copy // what was found to be wrong for sure: Absent or Bad

	decoded bool // its shards have been verified
}

// damagedFile is what is wrong with the content of a file.
type damagedFile struct {
	first  uint64           // byte that is lost
	bytes  uint64           // that are
	unsure uint64           // that may be: on no node that answers
	left   map[ids.Node]int // copies that are missing or damaged
	mended map[ids.Node]int

	striped    bool  // the affected pieces include shards
	unverified error // why some shards were not verified
	refused    error // why a node that answers could not say whether it has the unsure bytes
}

// fileID names a file of the present, or of what a snapshot keeps.
type fileID struct {
	Snapshot uint64    `cbor:"1,keyasint,omitempty"`
	Ino      ids.Inode `cbor:"2,keyasint"`
}

// blocks looks for the copies of all blocks of a volume, some thousand at a time. In between the volume
// may go on: who looks at one moment of it for hours keeps what is removed meanwhile on the disk.
func (c *check) blocks(ctx context.Context, v state.Volume, done *api.CheckedVolume) error {
	files := map[fileID]*damagedFile{}
	var from []byte
	for {
		var page []meta.Use
		start := from
		err := c.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) (err error) {
			page, from, err = now.Uses(start, block.CheckAtOnce)
			return err
		})
		if err != nil {
			return err
		}
		if err := c.page(ctx, v, page, files, done); err != nil {
			return err
		}
		if from == nil {
			return c.report(ctx, v, files)
		}
	}
}

// page checks the copies of some blocks.
func (c *check) page(ctx context.Context, v state.Volume, page []meta.Use, files map[fileID]*damagedFile, done *api.CheckedVolume) error {
	uses := map[ids.BlockName][]meta.Use{}
	var names []ids.BlockName
	for _, u := range page {
		if uses[u.Block] == nil {
			names = append(names, u.Block)
		}
		uses[u.Block] = append(uses[u.Block], u)
	}
	step := len(names)
	if c.read { // so that something is to be seen
		step = 4 * block.ReadAtOnce
	}
	var open []*suspect
	for some := range slices.Chunk(names, max(step, 1)) {
		var batch []*suspect
		for _, b := range some {
			batch = append(batch, &suspect{name: b, uses: uses[b], lacks: map[ids.Node]int{}, wrong: map[ids.Node]block.Copy{}})
		}
		got := c.ask(ctx, block.Query{Volume: v.ID, Read: c.read}, some, c.designated(v.ID))
		c.decode(ctx, batch, got)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		for _, d := range batch {
			a := got[d.name]
			done.Copies += uint64(a.copies)
			done.Shards += uint64(a.shards)
			d.noteDamage(a)
			doubtful := !a.exists() || a.unsure != nil || len(d.wrong) > 0
			for _, p := range a.expected {
				switch s, answered := a.by[p]; {
				case !answered || s.Exists():
				case s != block.Coming:
					doubtful = true
				case a.exists() && d.wrong[p] != block.Bad:
					done.Coming++
				}
			}
			if doubtful {
				open = append(open, d)
			}
		}
		if err := c.doing("volume %s: %s", v.Name, found(done)); err != nil {
			return err
		}
	}
	return c.recheck(ctx, v, open, files, done)
}

// found describes the progress of a volume's check.
func found(done *api.CheckedVolume) string {
	if done.Shards == 0 {
		return fmt.Sprintf("copies found: %d", done.Copies)
	}
	return fmt.Sprintf("copies found: %d, shards found: %d", done.Copies, done.Shards)
}

func (d *suspect) noteDamage(a answers) {
	for _, p := range a.damaged {
		d.wrong[p] = block.Bad
	}
}

// recheck asks again for what seems to be wrong, until it is certain: of a volume in use blocks are on their
// way to nodes, wander, and are given back at any moment.
func (c *check) recheck(ctx context.Context, v state.Volume, open []*suspect, files map[fileID]*damagedFile, done *api.CheckedVolume) error {
	last := time.Now() // when something came
	for len(open) > 0 {
		if err := c.doing("volume %s: %s, blocks being rechecked: %d", v.Name, found(done), len(open)); err != nil {
			return err
		}
		clock.Sleep(ctx, checkPause)
		c.current(ctx, v.ID)
		var names, absent []ids.BlockName
		for _, d := range open {
			names = append(names, d.name)
			if len(d.wrong) > 0 && c.repair {
				absent = append(absent, d.name)
			}
		}
		if len(absent) > 0 {
			c.ask(ctx, block.Query{Volume: v.ID, Bring: true}, absent, c.designated(v.ID))
		}
		got := c.ask(ctx, block.Query{Volume: v.ID}, names, func(ids.BlockName) []ids.Node { return c.cfg.Catalog.Holders() })
		c.decode(ctx, open, got)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		// After the answers: what was removed before them may be gone for that.
		err := c.freshView(ctx, v.ID, func(now meta.View) error {
			for _, d := range open {
				var err error
				d.uses = slices.DeleteFunc(d.uses, func(u meta.Use) bool {
					is, nerr := now.Needs(u)
					if nerr != nil {
						err = nerr
					}
					return !is && nerr == nil
				})
				if err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		still := open[:0]
		for _, d := range open {
			if len(d.uses) == 0 {
				continue
			}
			if d.judge(got[d.name], c.repair, time.Since(last) > checkPatience) {
				still = append(still, d)
				continue
			}
			last = time.Now()
			c.note(d, got[d.name], files, done)
		}
		open = still
	}
	return nil
}

// freshView calls f with a view that has everything that was committed before the call, and again if that view fails.
func (c *check) freshView(ctx context.Context, v ids.Volume, f func(meta.View) error) error {
	barrier, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	if err := c.cfg.Replicas.Sync(barrier, v); err != nil {
		return err
	}
	return c.cfg.Replicas.Read(ctx, v, f)
}

// judge takes the nodes' latest answers, and reports whether to ask again. late means that no copy has arrived for long.
func (d *suspect) judge(now answers, repair, late bool) (again bool) {
	d.noteDamage(now)
	if !now.exists() || now.unsure != nil {
		d.none++
		return d.none < checkSure
	}
	d.none = 0
	for _, p := range now.expected {
		s, answered := now.by[p]
		if s != block.Absent {
			d.lacks[p] = 0
		}
		_, wrong := d.wrong[p]
		switch {
		case !answered || s.Exists():
		case s == block.Absent && d.lacks[p] < checkSure:
			d.lacks[p]++
			again = true
		case s == block.Absent:
			d.wrong[p] = s
			again = again || repair && !late
		case s == block.Foreign, wrong: // it has not heard yet of what it is to keep, or fetches it
			again = again || !late
		}
	}
	return again
}

// note enters what is wrong with a block at the files that need it.
func (c *check) note(d *suspect, now answers, files map[fileID]*damagedFile, done *api.CheckedVolume) {
	if now.exists() && now.unsure == nil && len(d.wrong) == 0 {
		return
	}
	for _, u := range d.uses {
		id := fileID{u.Snapshot, u.Ino}
		f := files[id]
		if f == nil && !c.all && len(files) >= maxFaults {
			done.More++
			continue
		}
		if f == nil {
			f = &damagedFile{left: map[ids.Node]int{}, mended: map[ids.Node]int{}}
			files[id] = f
		}
		f.striped = f.striped || now.striped
		if !now.exists() {
			if now.unsure != nil || len(c.missed()) > 0 {
				f.unsure += uint64(u.Len)
				if !errs.Unanswered(now.unsure) {
					f.refused = cmp.Or(f.refused, now.unsure)
				}
				continue
			}
			if f.bytes == 0 || u.Off < f.first {
				f.first = u.Off
			}
			f.bytes += uint64(u.Len)
			continue
		}
		f.unverified = cmp.Or(f.unverified, now.unsure)
		for p := range d.wrong {
			if now.by[p].Exists() || !slices.Contains(now.expected, p) {
				f.mended[p]++
			} else {
				f.left[p]++
			}
		}
	}
}

// askAgain is how often a node is asked that is alive and does not answer.
const askAgain = 3

// current makes all storage nodes catch up with the volume's log.
func (c *check) current(ctx context.Context, v ids.Volume) {
	c.each(ctx, c.cfg.Catalog.Holders(), func(p ids.Node) error {
		_, err := c.cfg.RPC.Call(ctx, p, methodCurrent, volumeMsg{Volume: v}, nil, nil)
		return unlessGone(err)
	})
}

// each calls f for some nodes at the same time, but for those that were silent before. One for which it
// fails again and again is silent from then on.
func (c *check) each(ctx context.Context, nodes []ids.Node, f func(ids.Node) error) {
	var mu sync.Mutex // over failed
	failed := map[ids.Node]error{}
	var wg sync.WaitGroup
	for _, p := range nodes {
		if c.silent[p] != nil {
			continue
		}
		wg.Go(func() {
			var err error
			for i := range askAgain {
				if i > 0 {
					clock.Sleep(ctx, checkPause)
				}
				if err = f(p); err == nil || ctx.Err() != nil {
					return
				}
			}
			mu.Lock()
			defer mu.Unlock()
			failed[p] = err
		})
	}
	wg.Wait()
	maps.Copy(c.silent, failed)
}

// report says what is wrong with the content of files.
func (c *check) report(ctx context.Context, v state.Volume, files map[fileID]*damagedFile) error {
	if len(files) == 0 {
		return nil
	}
	at, err := c.locate(ctx, v.ID, slices.Collect(maps.Keys(files)))
	if err != nil {
		return err
	}
	order := slices.SortedFunc(maps.Keys(files), func(a, b fileID) int {
		return cmp.Or(cmp.Compare(a.Snapshot, b.Snapshot), cmp.Compare(at[a].Path, at[b].Path), cmp.Compare(a.Ino, b.Ino))
	})
	for _, id := range order {
		f, n := files[id], at[id]
		if id.Snapshot != 0 && n.Snapshot == "" { // it is being deleted
			continue
		}
		who := c.subject(ctx, v, n.Snapshot, n.Path, id.Ino)
		lost := f.bytes
		if n.Removed {
			lost = 0
		}
		say := func(st, remedy, format string, args ...any) {
			if err == nil {
				err = c.send(&api.CheckResponse{Fault: &api.Fault{Volume: api.Text(v.Name), Snapshot: api.Text(n.Snapshot), Path: []byte(c.path(ctx, v, n.Snapshot, n.Path)), Inode: uint64(id.Ino), Lost: lost,
					Text: api.Text(who + ": " + fmt.Sprintf(format, args...)), Remedy: remedy, State: st, Harmless: lost == 0 && st != stateUnknown}})
			}
		}
		piece, none, others := "copy", "no node has a good copy", "other nodes have good copies"
		if f.striped {
			piece, none, others = "shard", "too few good shards remain", "other nodes can restore them"
		}
		if f.unverified != nil {
			say(stateUnknown, "unum status; then run unum fsck --read again", "some of its shards were not verified: %s", errs.Line(f.unverified))
		}
		if f.bytes > 0 {
			say(stateLeft, "restore the file from a backup or a snapshot (unum volume snapshots), or remove it", "%d bytes of it are lost, starting at byte %d: %s", f.bytes, f.first, none)
		}
		if f.refused != nil {
			say(stateUnknown, "unum status; then run unum fsck again", "%d bytes of it could not be checked: %s", f.unsure, errs.Line(f.refused))
		} else if f.unsure > 0 {
			say(stateUnknown, "start the nodes that do not answer", "%d bytes of it are not on any reachable node", f.unsure)
		}
		for _, p := range slices.Sorted(maps.Keys(f.left)) {
			remedy := "sudo unum fsck --repair"
			if c.repair {
				remedy = "unum status on " + c.name(p) + " shows why the blocks are not being fetched; its disk may be full"
			}
			say(stateLeft, remedy, "%s has no good %s of %d of its blocks; %s", c.name(p), piece, f.left[p], others)
		}
		for _, p := range slices.Sorted(maps.Keys(f.mended)) {
			say(stateMended, "", "%s had no good %s of %d of its blocks; they have been repaired", c.name(p), piece, f.mended[p])
		}
	}
	return err
}
