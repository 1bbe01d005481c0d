package datadir

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A node with a damaged log, state or identity does not start, because a voter that forgets its promises
// can undo acknowledged writes. Repair quarantines the damaged files and keeps the blocks, which are
// addressed by content. The machine then joins again under a new node ID.

const remedyRepair = "run `unum token` on another node of the cluster, then on this one `unum join --repair ADDR TOKEN`: this machine becomes a new node, and keeps its blocks. " +
	"If there is no other node, restore the data directory from a backup"

// dirAside is where a damaged node is being moved to; when it is there it gets a
// number.
const dirAside = "damaged"

// Damaged turns an error about one of the node's files into the reason why the node cannot start. Errors that do
// not indicate damage keep their class and remedy.
func (dir Dir) Damaged(name string, err error) error {
	if err == nil {
		return nil
	}
	e := &errs.Error{Op: "start", Subject: dir.Join(name), Class: errs.ClassOf(err), Err: err}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		e.Class, e.Err = errs.Corrupt, errors.New("it is missing from the node's data directory")
	case e.Class == errs.Unauthorized, e.Class == errs.Invalid: // a signature that does not hold
		e.Class = errs.Corrupt
	}
	if e.Class == errs.Corrupt {
		e.Remedy = remedyRepair
	}
	return e
}

// foreign is the error of a directory whose parts come from different nodes.
func (dir Dir) foreign(name, format string, a ...any) error {
	return errs.E(errs.Corrupt, "start", dir.Join(name), format, a...).
		WithRemedy("this directory mixes the files of two nodes: restore this node's own files, or %s", remedyRepair)
}

// DamagedBlocks is Damaged for a block store that cannot be opened.
func (dir Dir) DamagedBlocks(err error) error {
	e := &errs.Error{Op: "start", Subject: dir.Join(DirBlocks), Class: errs.ClassOf(err), Err: err}
	switch e.Class {
	case errs.Corrupt:
		e.Remedy = fmt.Sprintf("move %s away: this node then fetches its blocks from other nodes, if any have them", dir.Join(DirBlocks))
	case errs.NotSupported:
		e.Remedy = "install the version of unum that last ran on this node, or a later one"
	}
	return e
}

// FindDamage reads everything that a node needs to start and returns the first damage, of class Corrupt, or nil.
// It skips blocks, which a running node refetches.
func (dir Dir) FindDamage() error {
	d, err := dir.LoadInfo()
	if err != nil {
		return err
	}
	if _, _, err := dir.LoadIdentity(d); err != nil {
		return err
	}
	if d.Role == state.RoleClient { // it has no more
		return nil
	}
	var recm, volm multiraft.Machine // a witness has none
	if d.Role != state.RoleWitness {
		recm, volm = &state.Machine{}, &meta.Machine{}
	}
	h, _, _, err := dir.OpenHost(multiraft.Config{Self: d.Node, Witness: d.Role == state.RoleWitness, Dir: dir.Join(DirGroups), Transport: noTransport{}, Log: dir.Log, FS: dir.FS}, recm, volm, func(*multiraft.Host) error { return nil })
	if err != nil {
		return err
	}
	for _, g := range h.Groups() { // those of the other volumes
		if h.Group(g) == nil && err == nil {
			_, err = h.Open(g, volm)
		}
	}
	return dir.Damaged(DirGroups, errors.Join(err, readAll(h), h.Close()))
}

// readAll reads the whole state, whose checksums are looked at on the way; the
// logs were read when they were opened.
func readAll(h *multiraft.Host) error {
	it, err := h.State().NewIter(nil)
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		if _, err := it.ValueAndErr(); err != nil {
			return errors.Join(errs.E(errs.Corrupt, "read", "state", "%v", err), it.Close())
		}
	}
	if err := it.Error(); err != nil {
		return errors.Join(errs.E(errs.Corrupt, "read", "state", "%v", err), it.Close())
	}
	return it.Close()
}

// Repair quarantines a damaged node, so that a new node of the cluster with the given certificate authority can
// be created.
func (dir Dir) Repair(authority [32]byte) (err error) {
	lock, err := dir.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	return dir.quarantine(authority)
}

// quarantine moves a damaged node away, beginning with node.json, or completes an interrupted move. No identity
// file may remain, because the old key would obtain the old node ID.
func (dir Dir) quarantine(authority [32]byte) error {
	var there [3]bool
	for i, name := range []string{FileNode, dirAside, DirBlocks} { // blocks alone: node.json is lost
		var err error
		if there[i], err = dir.Has(name); err != nil {
			return err
		}
	}
	node, begun, blocks := there[0], there[1], there[2]
	if !node && !begun && !blocks {
		return nil
	}
	if node && !begun {
		if err := dir.mayReplace(authority); err != nil {
			return err
		}
	}
	if err := dir.moveAll(); err != nil {
		return errs.Wrap(err, "set the damaged node aside", dir.Path)
	}
	return nil
}

func (dir Dir) moveAll() error {
	if err := dir.FS.MkdirAll(dir.Join(dirAside), 0o700); err != nil {
		return err
	}
	if err := disk.SyncDir(dir.FS, dir.Path); err != nil {
		return err
	}
	for _, name := range []string{FileNode, DirIdentity, DirGroups} {
		if err := dir.move(name, dirAside+"/"+name); err != nil {
			return err
		}
	}
	to := DirKept
	if kept, err := dir.Has(DirKept); err != nil {
		return err
	} else if kept { // from before: these are for a person to look at
		to = dirAside + "/" + DirBlocks
	}
	if err := dir.move(DirBlocks, to); err != nil {
		return err
	}
	for i := 1; ; i++ {
		to := fmt.Sprintf("%s-%d", dirAside, i)
		if is, err := dir.Has(to); err != nil {
			return err
		} else if is {
			continue
		}
		if err := dir.FS.Rename(dir.Join(dirAside), dir.Join(to)); err != nil {
			return err
		}
		dir.Log.Warn("the damaged node was set aside", "dir", dir.Join(to))
		return disk.SyncDir(dir.FS, dir.Path)
	}
}

// AdoptKeptBlocks takes over the blocks that Repair kept from the previous node.
func (dir Dir) AdoptKeptBlocks() error {
	kept, err := dir.Has(DirKept)
	if err != nil || !kept {
		return err
	}
	if is, err := dir.Has(DirBlocks); err != nil || is {
		return err
	}
	if err := dir.FS.Rename(dir.Join(DirKept), dir.Join(DirBlocks)); err != nil {
		return errs.Wrap(err, "take over blocks", dir.Join(DirKept))
	}
	return errs.Wrap(disk.SyncDir(dir.FS, dir.Path), "take over blocks", dir.Path)
}

func (dir Dir) move(from, to string) error {
	is, err := dir.Has(from)
	if err != nil || !is {
		return err
	}
	moved, err := dir.Has(to)
	if err != nil {
		return err
	}
	if moved { // a crash has kept both names
		err = dir.FS.RemoveAll(dir.Join(from))
	} else {
		err = dir.FS.Rename(dir.Join(from), dir.Join(to))
	}
	if err == nil {
		err = disk.SyncDir(dir.FS, dir.Join(dirAside))
	}
	if err == nil {
		err = disk.SyncDir(dir.FS, dir.Path)
	}
	return err
}

// mayReplace reports, as an error, why the node here is not to be replaced by one
// of the cluster with that authority.
func (dir Dir) mayReplace(authority [32]byte) error {
	if b, err := pki.Load(dir.FS, dir.Join(FileCA)); err == nil {
		if t, err := pki.ParseTrust(b); err == nil && t.Fingerprint() != authority {
			return errs.E(errs.Exists, "repair", dir.Path, "the node and the token belong to different clusters").
				WithRemedy("create the token on a node of cluster %s", t.Cluster())
		}
	}
	err := dir.FindDamage()
	switch {
	case err == nil && dir.Refused():
		dir.Log.Warn("the node is a clone or an old copy")
		return nil
	case err == nil:
		return errs.E(errs.Invalid, "repair", dir.Path, "nothing is damaged").WithRemedy("unum up")
	case errs.Has(err, errs.Corrupt):
		dir.Log.Warn("the node is damaged", "err", err)
		return nil
	}
	return err
}
