package state

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Tags of the key families: see the package comment. They are on disk.
const (
	tagInfo     = 'i'
	tagCounters = 'c'
	tagMember   = 'n'
	tagToken    = 't'
	tagJob      = 'j'
	tagFinished = 'f'
	tagClient   = 'o'
	tagResult   = 'r'
	tagKey      = 'k'
	tagUsage    = 'q'
	tagUser     = 'p'
	tagUserName = 'w'
	tagLogin    = 'l'
	tagHistory  = 'e'
	tagAudit    = 'a'
	tagVolume   = 'm'
	tagAgain    = 'g'
	tagWaiting  = 's'
	tagNumbers  = 'b'
	tagPeople   = 'x'

	tagSubmission = 'S'
	tagOpen       = 'O'
	tagUserOpen   = 'U'
	tagRepeat     = 'K'
	tagLaunch     = 'L'
	tagSharing    = 'N'
	tagDependents = 'D'
	tagTask       = 'T'
	tagCapacity   = 'C'
	tagRecord     = 'R'
	tagEnded      = 'E'
	tagProgram    = 'P'
	tagHour       = 'H'
	tagClaim      = 'A'
	tagNotice     = 'M'

	tagShare     = 'y'
	tagAccessKey = 'z'
	tagObject    = 'B'

	tagVolumeName   = 'W'
	tagVolumeChild  = 'Y'
	tagVolumeChange = 'V'

	// Of before clients belonged to nodes, and of before a command's events stood
	// under one key; read by nobody, and cleared.
	tagOldClient   = 'u'
	tagOldClientAt = 'v'
	tagOldResult   = 'd'
	tagOldHistory  = 'h'
)

const stateName kv.Name = "cluster state"

// store reads and writes the cluster state. Watched keys change only through txn's set, save and delete.
type store struct{ kv.Store }

func newStore(r pebble.Reader, w pebble.Writer, space Space) store {
	return store{kv.Store{Name: stateName, Reader: r, Writer: w, Prefix: space.Key()}}
}

// mustLoad is Load for a key that another key refers to.
func (s *store) mustLoad(key []byte, v any) {
	if !s.Load(key, v) {
		stateName.Fail(errs.Corrupt, key, errors.New("missing"))
	}
}

// number returns the i-th number of a key in the form that Scan passes.
func number(k []byte, i int) uint64 { return stateName.Number(k, i) }
