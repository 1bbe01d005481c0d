package sitefs

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/userfs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

type mountKey struct {
	link     ids.Link
	uid      uint32
	nameHash uint64
}

// mount is one remote volume of one user.
type mount struct {
	mountKey
	s              *Service
	slot           *fusefs.Slot
	number, volume ids.Volume // here and there
	account, user  idmap.IDs  // likewise
	owners         idmap.Map
	name           atomic.Pointer[string] // nil after a restart, until the next lookup
	storage        *remote.Remote
	time           *clock.Corrected // of the other site, with which its files are stamped
	tree           func() vfs.Tree
	writers        sync.Map // *authors.Author to *writer
	inherited      bool     // from the previous daemon
	unknownWriters bool     // some of that daemon's are missing from writers
	drop           sync.Once
}

// The words of a mount's slot.
const (
	slotVolumes = 1 + iota
	slotLink
	slotName
	slotAccount
	slotUser
	slotRevoked
	slotLost // when it last lost changes
)

func pair[T ~uint32](high, low T) uint64 { return uint64(high)<<32 | uint64(low) }

// add requires s.mu.
func (s *Service) add(slot *fusefs.Slot) *mount {
	person := func(word int) idmap.IDs {
		return idmap.IDs{UID: uint32(slot[word].Load() >> 32), GID: uint32(slot[word].Load())}
	}
	m := &mount{s: s, slot: slot, number: ids.Volume(slot[slotVolumes].Load() >> 32), volume: ids.Volume(slot[slotVolumes].Load()),
		account: person(slotAccount), user: person(slotUser)}
	m.mountKey, m.owners = mountKey{ids.Link(slot[slotLink].Load()), m.account.UID, slot[slotName].Load()}, userfs.Map(m.account, m.user)
	m.time = clock.NewCorrected(clock.OfCluster{})
	m.storage = remote.New(remote.Config{RPC: m, Proof: func() principal.Proof { return nil }})
	m.tree = sync.OnceValue(func() vfs.Tree {
		return userfs.New(s.files, userfs.Config{Account: m.account, Map: m.owners, User: func() idmap.IDs {
			return idmap.IDs{UID: m.user.UID, GID: m.user.GID, Groups: append([]uint32{m.user.GID}, m.storage.Status(m.number).User.Groups...)}
		}})
	})
	if s.byNumber[m.number] = m; !m.revoked() {
		s.live[m.mountKey] = m
	}
	return m
}

// configure gives the mount one imaginary leader, which has its number. The other site finds the real one.
func (m *mount) configure(c *client.Config) {
	m.storage.Configure(m.number, c)
	c.Blocks, c.SetAside, c.Evict = cachedBlocks{c.Blocks, m.s.cfg.Blocks, m.link}, m.save, m.evict
	c.Time = m.time.Wall
	c.Members = func() []ids.Node { return []ids.Node{ids.Node(m.number)} }
}

func (m *mount) revoked() bool { return m.slot[slotRevoked].Load() != 0 }

// revoke fails all further operations, and saves the pending changes.
func (m *mount) revoke() {
	m.drop.Do(func() {
		m.slot[slotRevoked].Store(1)
		go func() { // the caller may hold a lock of the client
			if !m.s.files.Flushed(m.number) {
				m.slot[slotLost].Store(uint64(clock.Now()))
			}
			m.s.files.Abandon(m.number, "the user's access has ended")
			m.s.files.AwaitSaved(m.number)
			m.s.files.Drop(m.number)
		}()
	})
}

// String describes the mount in a message.
func (m *mount) String() string {
	volume, site := "a volume", "a former site"
	if name := m.name.Load(); name != nil {
		volume = "volume " + *name
	}
	for name, link := range m.s.cfg.Links() {
		if link == m.link {
			site = "site " + name
		}
	}
	return volume + " of " + site
}

// save keeps lost changes for the local user. They cannot refer to the other site's blocks.
func (m *mount) save(rest lostfound.Rest, files []lostfound.File) {
	for i := range files {
		f := &files[i]
		f.Attr.Uid, f.Attr.Gid, f.Attr.Mode = m.account.UID, m.account.GID, syscall.S_IFREG|f.Attr.Mode&0o777
		if slices.ContainsFunc(f.Committed, func(e meta.Extent) bool { return e.Block != nil }) {
			f.Known, f.Committed = false, nil
		}
	}
	rest.Why = fmt.Sprintf("in %v: %s", m, rest.Why)
	m.s.cfg.Save(rest, files)
}
