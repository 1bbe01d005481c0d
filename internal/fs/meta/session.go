package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// open opens a session. Results.Ops holds one Result with the inodes that went
// with the node's older session, if any did.
func (t *txn) open(o *OpenSession) *Results {
	var old ids.Session
	var again bool
	for _, s := range t.sessions() {
		if s.Node != o.Node {
			continue
		}
		v, _ := t.store.session(s.ID)
		old, again = s.ID, v.Nonce == o.Nonce && v.UID == o.UID
	}
	if again {
		return &Results{Session: old}
	}
	res := &Results{}
	if old != 0 {
		res = t.end(old)
	}
	res.Session = ids.Session(t.index)
	t.save(t.Key(tagSession, t.index), session{Node: o.Node, Nonce: o.Nonce, UID: o.UID})
	return res
}

// end ends a session with all it holds; ending one that is over is no error.
// Results.Ops holds one Result with the inodes that went with it, if any did.
func (t *txn) end(id ids.Session) *Results {
	res := &Results{}
	if _, ok := t.store.session(id); !ok {
		return res
	}
	t.begin(0)
	t.abandoned = true
	for _, ino := range t.inodesOf(tagKept, uint64(id)) {
		t.dropKeeper(ino, id)
	}
	for _, ino := range t.inodesOf(tagLocked, uint64(id)) {
		t.dropLocks(ino, id)
	}
	lo := t.Key(tagDone, uint64(id))
	t.clear(lo, kv.After(lo))
	t.forgetAway(id)
	t.delete(t.Key(tagAtomic, uint64(id)))
	t.delete(t.Key(tagSession, uint64(id)))
	if len(t.gone) > 0 {
		res.Ops = []Result{{Gone: t.gone}}
	}
	return res
}

// inodesOf returns the inodes that an index lists for a session or a domain.
func (t *txn) inodesOf(tag byte, id uint64) []ids.Inode {
	var inos []ids.Inode
	lo := t.Key(tag, id)
	t.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		inos = append(inos, ids.Inode(number(k, 1)))
		return true
	})
	return inos
}

func (s *store) sessions() []SessionInfo {
	var out []SessionInfo
	lo := s.Key(tagSession)
	s.Scan(lo, kv.After(lo), func(k, v []byte) bool {
		var rec session
		s.Decode(k, v, &rec)
		i := SessionInfo{ID: ids.Session(number(k, 0)), Node: rec.Node, UID: rec.UID}
		var away Away
		if s.Load(s.Key(tagAway, uint64(i.ID)), &away) {
			i.Away = &away
		}
		out = append(out, i)
		return true
	})
	return out
}
