package definitions

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
)

// magic and a byte with the version precede a document's CBOR. Its SHA-256 follows.
const magic = "unum-definitions"

// version is that of the format. Document.Rules keeps an older release from ignoring content that it does not know.
const version = 1

// Document holds the definitions of a cluster.
type Document struct {
	Rules uint8               `cbor:"1,keyasint"` // the cluster's version, which a cluster needs to restore the document
	Mount string              `cbor:"2,keyasint"`
	Nodes map[ids.Node]string `cbor:"3,keyasint,omitempty"` // host names
	Taken int64               `cbor:"4,keyasint"`           // Unix nanoseconds; it tells equal documents of different backups apart

	Users      []state.User   `cbor:"5,keyasint,omitempty"`
	People     idmap.Table    `cbor:"6,keyasint"`
	Keys       []state.Put    `cbor:"7,keyasint,omitempty"`
	Volumes    []Volume       `cbor:"8,keyasint"`           // each follows the one in which it is mounted
	Shares     []state.Share  `cbor:"9,keyasint,omitempty"` // with their current paths
	AccessKeys []AccessKey    `cbor:"10,keyasint,omitempty"`
	Objects    []state.Object `cbor:"11,keyasint,omitempty"` // decrypted

	NextJob  ids.Job              `cbor:"12,keyasint"`
	Jobs     []Job                `cbor:"13,keyasint,omitempty"` // by ID
	Launches [][]byte             `cbor:"14,keyasint,omitempty"`
	Usage    [][]queuestate.Usage `cbor:"15,keyasint,omitempty"` // in parts that fit a command

	Omitted []string `cbor:"16,keyasint,omitempty"` // lines for people

	sum [sha256.Size]byte // set by Decode
}

// Volume is a volume without its files.
type Volume struct {
	Name     string                 `cbor:"1,keyasint"`
	Path     string                 `cbor:"2,keyasint"` // from the root of the shared file system
	Settings catalog.VolumeSettings `cbor:"3,keyasint"`
}

// AccessKey is an access key with its secret.
type AccessKey struct {
	Key    state.AccessKey `cbor:"1,keyasint"`
	Secret [32]byte        `cbor:"2,keyasint"`
}

// Job is an unfinished submission. It depends only on earlier ones in the document.
type Job struct {
	Submission queuestate.Submission `cbor:"1,keyasint"`
	Launch     uint32                `cbor:"2,keyasint"` // index in Document.Launches
}

// Encode returns the stored form. It fails unless Decode accepts that.
func (d *Document) Encode() ([]byte, error) {
	b := seal(version, wire.MustMarshal(d))
	_, err := Decode(b)
	return b, err
}

func seal(version byte, body []byte) []byte {
	b := slices.Concat([]byte(magic), []byte{version}, body)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

func damaged(format string, args ...any) error {
	return errs.E(errs.Corrupt, "", "", "the cluster's definitions are damaged: "+format, args...)
}

var errNewer error = errs.E(errs.NotSupported, "", "", "the cluster's definitions come from a newer release").WithRemedy("upgrade Unum")

// Decode reads and checks a document.
func Decode(b []byte) (*Document, error) {
	end := len(b) - sha256.Size
	switch {
	case len(b) > api.MaxDefinitions:
		return nil, errs.E(errs.TooLarge, "", "", "the cluster's definitions exceed %d MiB", api.MaxDefinitions>>20)
	case end <= len(magic) || !bytes.HasPrefix(b, []byte(magic)):
		return nil, damaged("they lack their header")
	}
	d := &Document{sum: sha256.Sum256(b[:end])}
	switch {
	case !bytes.Equal(d.sum[:], b[end:]):
		return nil, damaged("their checksum does not match")
	case b[len(magic)] > version:
		return nil, errNewer
	}
	if err := wire.Unmarshal(b[len(magic)+1:end], d); err != nil {
		return nil, damaged("%w", err)
	}
	return d, d.check()
}

// check covers what the state machine does not check itself.
func (d *Document) check() error {
	if d.Rules > state.Rules || slices.ContainsFunc(d.Objects, func(o state.Object) bool { return !slices.Contains(kinds, o.Kind) }) {
		return errNewer
	}
	if len(d.Volumes) == 0 || len(d.Volumes) > state.MaxVolumes+1 {
		return damaged("they have %d volumes", len(d.Volumes))
	}
	for i, v := range d.Volumes {
		if !state.ValidVolumeName(v.Name) || v.Path != path.Clean("/"+v.Path) || (i == 0) != (v.Path == "/") || (i == 0) != (v.Name == state.RootVolume) {
			return damaged("volume %.64q has the path %.200q", v.Name, v.Path)
		}
	}
	for _, j := range d.Jobs { // all of them first, because findJob may read a later one
		if err := j.Submission.Check(); err != nil {
			return damaged("job %d: %v", j.Submission.ID, err)
		}
		if slices.ContainsFunc(j.Submission.Pending, func(r queuestate.Range) bool { return r.Step != 1 }) {
			return damaged("job %d: its pending tasks are malformed", j.Submission.ID)
		}
	}
	for i, j := range d.Jobs {
		s := &j.Submission
		unknown := func(on queuestate.Dependency) bool { return findJob(d.Jobs, on.Job) < 0 }
		if uint64(j.Launch) >= uint64(len(d.Launches)) || i > 0 && s.ID <= d.Jobs[i-1].Submission.LastJob() || slices.ContainsFunc(s.Request.After, unknown) {
			return damaged("job %d is out of order, or refers to something unknown", s.ID)
		}
	}
	return nil
}

// findJob returns the index of the submission that has an ID or a pending task with it, or -1.
func findJob(jobs []Job, id ids.Job) int {
	i, found := slices.BinarySearchFunc(jobs, id, func(j Job, id ids.Job) int { return cmp.Compare(j.Submission.ID, id) })
	if found {
		return i
	}
	if i > 0 {
		s := &jobs[i-1].Submission
		if task, ok := s.TaskOf(id); ok && s.Pending.Has(task) {
			return i - 1
		}
	}
	return -1
}

// maxLines and maxLine bound a list for people and the bytes of each line, so that it fits a response.
const maxLines, maxLine = 200, 1000

func appendLine(lines []string, format string, args ...any) []string {
	line := printable.String(api.Text(state.Cut(fmt.Sprintf(format, args...), maxLine)))
	switch {
	case len(lines) > maxLines || slices.Contains(lines, line):
		return lines
	case len(lines) == maxLines:
		line = "and more"
	}
	return append(lines, line)
}
