package inspect

import (
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// CheckUsers refuses a job with a process whose resource limits CRIU cannot read. Without
// CAP_SYS_RESOURCE, prlimit(2) needs all user and group IDs of the process to be the caller's real
// ones, and the shim gives CRIU those of the job: uid and gid.
func (s *Survey) CheckUsers(uid, gid uint32) error {
	if has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); err != nil || has != 0 {
		return nil
	}
	return s.onlyUser(uid, gid)
}

func (s *Survey) onlyUser(uid, gid uint32) error {
	if p, kind, id := s.otherUser(uid, gid); p != nil {
		return cannot("a process runs as %s %s, not as the job's, and CRIU cannot dump it because the daemon lacks CAP_SYS_RESOURCE (%v)", kind, id, p)
	}
	return nil
}

// otherUser returns a process that has another ID, with the kind and the value of that ID; nil if there is none.
func (s *Survey) otherUser(uid, gid uint32) (_ *process, kind, id string) {
	for _, pid := range s.PIDs {
		p := processOf(s.Here[pid])
		for _, want := range []struct {
			field, kind string
			id          uint32
		}{{"Uid", "user", uid}, {"Gid", "group", gid}} {
			ids := p.status.Words(want.field)
			ids = ids[:min(len(ids), 3)] // real, effective and saved
			if i := slices.IndexFunc(ids, func(id string) bool { return id != strconv.Itoa(int(want.id)) }); i >= 0 && !p.zombie() {
				return p, want.kind, ids[i]
			}
		}
	}
	return nil, "", ""
}
