package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
)

// OfflineHost opens or creates the Raft databases for a host that is never run.
func (dir Dir) OfflineHost(self ids.Node, witness bool) (*multiraft.Host, error) {
	return multiraft.New(multiraft.Config{Self: self, Witness: witness, Dir: dir.Join(DirGroups), Transport: noTransport{}, Log: dir.Log, FS: dir.FS})
}

// noTransport is for a host that is not run.
type noTransport struct{}

func (noTransport) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }

func (noTransport) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// OpenHost opens the Raft host, calls before, and opens the replicas of the cluster state and the root volume, which may be nil.
// The databases must exist: an empty replacement would have forgotten the node's votes and promises.
func (dir Dir) OpenHost(hc multiraft.Config, rec, root multiraft.Machine, before func(*multiraft.Host) error) (h *multiraft.Host, a, b *multiraft.Group, err error) {
	for _, db := range []string{"raftlog", "state"} {
		name := DirGroups + "/" + db
		if is, err := dir.Has(name); err != nil {
			return nil, nil, nil, err
		} else if !is {
			return nil, nil, nil, dir.Damaged(name, fs.ErrNotExist)
		}
	}
	if h, err = multiraft.New(hc); err != nil {
		return nil, nil, nil, dir.Damaged(DirGroups, err)
	}
	if err := before(h); err != nil {
		return nil, nil, nil, errors.Join(err, h.Close())
	}
	if a, err = h.Open(ids.RecordGroup, rec); errs.Has(err, errs.NotFound) {
		err = errs.E(errs.Corrupt, "open", fmt.Sprintf("group %d", ids.RecordGroup), "its replica is missing")
	}
	if err == nil && slices.Contains(h.Groups(), ids.RootGroup) {
		b, err = h.Open(ids.RootGroup, root)
	}
	if err != nil {
		return nil, nil, nil, dir.Damaged(DirGroups, errors.Join(err, h.Close()))
	}
	return h, a, b, nil
}
