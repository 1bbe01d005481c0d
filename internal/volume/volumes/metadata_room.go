package volumes

import (
	"math"

	"github.com/unum-os/unum/internal/fs/server"
)

var _ server.MetadataDisks = LeaderBlocks{}

// MetadataRoom returns the least free space in the data directories of the volume's live replicas, as last reported.
func (b LeaderBlocks) MetadataRoom() uint64 {
	cfg, room := &b.space.cfg, uint64(math.MaxUint64)
	for _, p := range cfg.Replicas.Holders(b.of) {
		switch l, known := cfg.Tracker.Load(p); {
		case !known || l.DiskTotal == 0 || !cfg.Tracker.Alive(p):
		case l.Disks.PrimaryTotal > 0:
			room = min(room, l.Disks.PrimaryFree)
		default:
			room = min(room, l.DiskTotal-min(l.DiskUsed, l.DiskTotal))
		}
	}
	return room
}
