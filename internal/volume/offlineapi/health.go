package offlineapi

import (
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/member/health"
)

// Health returns the input of the health conditions. It names no files, because every local account can read those.
func Health(t *offline.Tree) (h health.Offline) {
	if t == nil {
		return h
	}
	for _, v := range t.Status() {
		if h.Conflicts += v.Conflicts; v.State == offline.Blocked {
			h.Blocked = append(h.Blocked, v.Name)
		}
	}
	h.Damage = t.Damage()
	return h
}
