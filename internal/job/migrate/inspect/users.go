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
	for _, pid := range s.PIDs {
		p := processOf(s.Here[pid])
		for _, want := range []struct {
			field, kind string
			id          uint32
		}{{"Uid", "user", uid}, {"Gid", "group", gid}} {
			ids := p.status.Words(want.field)
			ids = ids[:min(len(ids), 3)] // real, effective and saved
			if i := slices.IndexFunc(ids, func(id string) bool { return id != strconv.Itoa(int(want.id)) }); i >= 0 && !p.zombie() {
				return cannot("a process runs as %s %s, not as the job's, and CRIU cannot dump it because the daemon lacks CAP_SYS_RESOURCE (%v)", want.kind, ids[i], p)
			}
		}
	}
	return nil
}
