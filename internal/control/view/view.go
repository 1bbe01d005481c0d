// Package view defines the JSON forms of jobs, nodes and volumes. The --json flags and the files of /unum/@
// share them, and released fields keep their names and meanings.
package view

import (
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// JobJSON is a job as `unum ps --json` prints it.
type JobJSON struct {
	ID          uint64  `json:"id"`
	Parent      uint64  `json:"parent,omitempty"` // the job that started it
	Node        string  `json:"node"`
	Home        string  `json:"home"`
	State       string  `json:"state"`
	Stopped     bool    `json:"stopped,omitempty"` // it runs, and is stopped
	Incarnation uint64  `json:"incarnation"`
	User        string  `json:"user"`
	Name        string  `json:"name,omitempty"`
	Command     string  `json:"command"`
	CPU         float64 `json:"cpu_seconds"`
	RSS         int64   `json:"rss_bytes"`
	Started     string  `json:"started"`
	Ended       string  `json:"ended,omitempty"`
	Detached    bool    `json:"detached"`
	ExitCode    *int    `json:"exit_code,omitempty"`
	Past        string  `json:"past,omitempty"` // what became of the incarnation before
	Moves       uint64  `json:"moves,omitempty"`
	Moving      string  `json:"moving,omitempty"`      // how far a move has come
	Movable     *bool   `json:"movable,omitempty"`     // missing: it was not looked at
	Obstacle    string  `json:"obstacle,omitempty"`    // why it cannot move
	Checkpoints uint64  `json:"checkpoints,omitempty"` // the number of its last
	Unsaved     string  `json:"unsaved,omitempty"`     // why the one that was due after it has failed
	Address     string  `json:"address,omitempty"`     // its own on the LAN
}

// ToJobJSON returns it. names has the users that were looked up, and gets more.
func ToJobJSON(p *api.Job, names map[uint32]string) JobJSON {
	r := RecordOf(p)
	j := JobJSON{ID: uint64(r.ID), Parent: uint64(r.Local.Parent), Node: r.Node.String(), Home: r.Home.String(), State: r.State.String(), Stopped: p.Stopped, Incarnation: uint64(r.Incarnation),
		User: User(names, p), Name: r.Spec.Name, Command: Command(r.Spec.Argv), CPU: float64(r.CPU) / 1e9, RSS: p.RssBytes,
		Started: Stamp(r.Start), Detached: r.Spec.Detached, Past: r.Past, Moves: r.Moves, Moving: p.Moving, Obstacle: p.Obstacle, Checkpoints: p.Checkpoints, Unsaved: p.Unsaved, Address: p.Address}
	if p.Movable || p.Obstacle != "" {
		j.Movable = &p.Movable
	}
	if r.Node == 0 { // it waits for one
		j.Node = ""
	}
	if r.State.Finished() {
		code := r.ExitCode()
		j.ExitCode, j.Ended = &code, Stamp(r.End)
	}
	return j
}

// NodeJSON is a node as `unum nodes --json` shows it.
type NodeJSON struct {
	ID       string  `json:"id"`
	Hostname string  `json:"hostname"`
	Addr     string  `json:"addr"`
	Role     string  `json:"role"`
	Guest    bool    `json:"guest,omitempty"`   // it keeps no contents of files
	Stores   bool    `json:"stores"`            // data of the cluster
	Version  string  `json:"version,omitempty"` // of the program there; "older" or "newer": than that of the node that answers, with which it does not speak
	State    string  `json:"state"`
	Drained  bool    `json:"drained,omitempty"`  // it takes no jobs
	Reserved bool    `json:"reserved,omitempty"` // for its owner
	Power    string  `json:"power,omitempty"`    // draining, asleep or waking
	Alive    bool    `json:"alive"`
	Silent   float64 `json:"silent_seconds,omitempty"` // how long it has been dead
	Unheard  bool    `json:"unheard,omitempty"`        // silent since the node that answers started, or longer
	Mounted  bool    `json:"mounted"`
	Leads    []int   `json:"leads"`
	Jobs     int     `json:"jobs"`
	Load     float64 `json:"load_per_cpu"`
	CPUs     float64 `json:"cpus"`
	Free     int64   `json:"free_bytes"`
	Missing  int     `json:"missing_blocks"`

	Restore *RestoreJSON `json:"restore,omitempty"`

	Maintenance string `json:"maintenance_until,omitempty"` // RFC 3339

	Labels map[string]string `json:"labels,omitempty"`
}

// RestoreJSON is how far a node is with getting the copies that it is to have. What has ended long ago
// or not begun is 0.
type RestoreJSON struct {
	Blocks   uint64  `json:"blocks"` // still to come
	Bytes    uint64  `json:"bytes"`
	Came     uint64  `json:"came_bytes"` // since it began
	Rate     uint64  `json:"bytes_per_second"`
	Since    float64 `json:"seconds"`                  // it began so long ago
	Over     float64 `json:"over_seconds,omitempty"`   // the last one that took long ended so long ago
	Took     float64 `json:"took_seconds,omitempty"`   // and took so long
	Restored uint64  `json:"restored_bytes,omitempty"` // and brought so much
}

// ToNodeJSON returns it.
func ToNodeJSON(m *api.Member) NodeJSON {
	j := NodeJSON{ID: ids.Node(m.Id).String(), Hostname: m.Hostname, Addr: m.Addr, Role: m.Role, Guest: m.Guest, Stores: m.Role == "store" && !m.Guest, Version: m.Version, State: m.State,
		Drained: m.Drained, Reserved: m.Reserved, Power: m.Power, Alive: m.Alive, Load: m.LoadPerCpu, CPUs: m.Cpus, Leads: []int{}, Labels: m.Labels}
	if m.MaintenanceUntil != nil {
		j.Maintenance = m.MaintenanceUntil.AsTime().Format(time.RFC3339)
	}
	if m.Silent != nil {
		j.Silent, j.Unheard = m.Silent.AsDuration().Seconds(), m.Unheard
	}
	if s := m.Self; s != nil {
		j.Mounted, j.Jobs, j.Free, j.Missing = s.Mounted, int(s.Jobs), s.FreeBytes, int(s.MissingBlocks)
		if r := s.Restore; r != nil {
			j.Restore = &RestoreJSON{Blocks: r.Blocks, Bytes: r.Bytes, Came: r.CameBytes, Rate: r.Rate, Since: r.Since.AsDuration().Seconds(),
				Over: r.Over.AsDuration().Seconds(), Took: r.Took.AsDuration().Seconds(), Restored: r.RestoredBytes}
		}
		for _, g := range s.Groups {
			if g.Role == "leader" {
				j.Leads = append(j.Leads, int(g.Id))
			}
		}
	}
	return j
}

// VolumeJSON is a volume as `unum volume list --json` shows it.
type VolumeJSON struct {
	ID      uint32     `json:"id"`
	Name    string     `json:"name"`
	State   string     `json:"state"`
	Mount   string     `json:"mount"`
	Group   uint64     `json:"group"`
	Leader  string     `json:"leader,omitempty"`
	Files   uint64     `json:"files"`
	Bytes   uint64     `json:"bytes"`
	Created *time.Time `json:"created,omitempty"`
	Maker   string     `json:"maker,omitempty"`
	Copies  uint32     `json:"copies"`          // how many nodes keep each block
	Quota   uint64     `json:"quota,omitempty"` // bytes that the files may take

	FileQuota     uint64 `json:"file_quota,omitempty"`
	UserQuota     uint64 `json:"user_quota,omitempty"` // the default for each user
	UserFileQuota uint64 `json:"user_file_quota,omitempty"`
	Require       string `json:"require,omitempty"`

	Compressed bool   `json:"compressed,omitempty"`
	Offline    bool   `json:"offline,omitempty"` // clients may work in it while disconnected
	Semantics  string `json:"semantics"`         // unix or session

	MirrorOf string `json:"mirror_of,omitempty"` // a linked site

	EC *StripesJSON `json:"ec,omitempty"` // with it, Copies applies to new data

	Voters []string `json:"voters,omitempty"` // the nodes that keep its metadata
}

// StripesJSON describes a volume's erasure coding.
type StripesJSON struct {
	Data      uint32 `json:"data"`
	Parity    uint32 `json:"parity"`
	Converted uint32 `json:"converted_percent"` // estimated and rounded down
}

// SnapshotJSON is a snapshot as `unum volume snapshots --json` shows it.
type SnapshotJSON struct {
	Volume string    `json:"volume"`
	Name   string    `json:"name"`
	Path   string    `json:"path"`
	Taken  time.Time `json:"taken"`
	Files  uint64    `json:"files"`
	Bytes  uint64    `json:"bytes"`
}

// ToSnapshotJSON returns it.
func ToSnapshotJSON(s *api.Snapshot) SnapshotJSON {
	return SnapshotJSON{Volume: s.Volume, Name: s.Name, Path: string(s.Path), Taken: s.Taken.AsTime(), Files: s.Files, Bytes: s.Bytes}
}

// ToVolumeJSON returns it.
func ToVolumeJSON(v *api.Volume) VolumeJSON {
	j := VolumeJSON{ID: v.Id, Name: v.Name, State: v.State, Mount: string(v.Mount), Group: v.Group, Files: v.Files, Bytes: v.Bytes, Maker: v.Maker, Copies: v.Copies, Quota: v.Quota, Compressed: v.Compressed,
		FileQuota: v.FileQuota, UserQuota: v.UserQuota, UserFileQuota: v.UserFileQuota, Offline: v.Offline, Semantics: "unix", MirrorOf: v.MirrorOf, Require: v.Require}
	if s := v.Stripes; s != nil {
		j.EC = &StripesJSON{s.Data, s.Parity, uint32(100 * (1 - s.Unconverted))}
	}
	if v.Session {
		j.Semantics = "session"
	}
	if v.Leader != 0 {
		j.Leader = ids.Node(v.Leader).String()
	}
	for _, n := range v.Voters {
		j.Voters = append(j.Voters, ids.Node(n).String())
	}
	if v.Created != nil {
		t := v.Created.AsTime()
		j.Created = &t
	}
	return j
}

// RoomJSON is what `unum df --json` shows.
type RoomJSON struct {
	Free    uint64           `json:"free_bytes"` // of files that can still be stored, each byte counted once
	Copies  uint32           `json:"copies"`     // that are kept of each of them
	Nodes   []DiskJSON       `json:"nodes"`      // those that store
	Volumes []VolumeRoomJSON `json:"volumes"`
}

// DiskJSON is the disk of a node, as it was known last. A size of 0 is not known.
type DiskJSON struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	Alive    bool   `json:"alive"`
	Size     uint64 `json:"disk_bytes"`
	Content  uint64 `json:"content_bytes"` // of it are contents of files
	Other    uint64 `json:"other_bytes"`   // and all else that takes room
	Free     uint64 `json:"free_bytes"`
}

// VolumeRoomJSON is a volume with what it takes.
type VolumeRoomJSON struct {
	VolumeJSON
	Disk      uint64 `json:"disk_bytes"`               // that its files take on all disks together; less if it is compressed
	Snapshots uint64 `json:"snapshot_bytes"`           // that only its snapshots have, each counted once
	More      bool   `json:"snapshots_more,omitempty"` // there are more of these
}

// ToRoomJSON returns it.
func ToRoomJSON(r *api.RoomResponse) RoomJSON {
	j := RoomJSON{Free: r.Free, Copies: r.Copies, Nodes: []DiskJSON{}, Volumes: []VolumeRoomJSON{}}
	for _, d := range r.Disks {
		j.Nodes = append(j.Nodes, DiskJSON{ID: ids.Node(d.Node).String(), Hostname: d.Hostname, Alive: d.Alive, Size: d.Size, Content: d.Content,
			Other: d.Size - min(d.Size, d.Content+d.Free), Free: d.Free})
	}
	for _, v := range r.Volumes {
		j.Volumes = append(j.Volumes, VolumeRoomJSON{ToVolumeJSON(v.Volume), v.DiskBytes, v.SnapshotBytes, v.More})
	}
	return j
}

// UsageJSON is a file or directory as `unum du --json` shows it.
type UsageJSON struct {
	Path       string `json:"path"`
	Files      uint64 `json:"files"`                // and directories, itself included
	Bytes      uint64 `json:"bytes"`                // that were written of them
	Disk       uint64 `json:"disk_bytes"`           // that these take on all disks together
	Compressed bool   `json:"compressed,omitempty"` // some are in a volume that is: they take Disk at most
	Problem    string `json:"problem,omitempty"`
}

// MigrationJSON is one move of a job.
type MigrationJSON struct {
	Number uint64 `json:"number"`
	From   string `json:"from"`
	To     string `json:"to"`
	Time   string `json:"time"`
	Reason string `json:"reason"`
}
