package datadir

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/lineage"
)

// FileLineage holds the node's lineage.Record.
const FileLineage = "lineage"

// lineageFile names its node, because the file may outlast that node in the directory.
type lineageFile struct {
	Cluster string         `cbor:"1,keyasint"`
	Node    ids.Node       `cbor:"2,keyasint"`
	Record  lineage.Record `cbor:"3,keyasint"`
}

// LoadLineage returns the record of the node d, which is empty if the file belongs to another. Errors: NotFound, Corrupt,
// and those of the disk.
func (dir Dir) LoadLineage(d Info) (lineage.Record, error) {
	var f lineageFile
	if err := dir.LoadRecord(FileLineage, &f); err != nil || f.Cluster != d.Cluster || f.Node != d.Node {
		return lineage.Record{}, err
	}
	return f.Record, nil
}

// SaveLineage replaces the record of the node d, atomically and durably.
func (dir Dir) SaveLineage(d Info, r lineage.Record) error {
	return dir.SaveRecord(FileLineage, lineageFile{d.Cluster, d.Node, r})
}

// Refused reports whether some peer is known to refuse the node as a clone or an old copy.
func (dir Dir) Refused() bool {
	d, err := dir.LoadInfo()
	if err != nil {
		return false
	}
	r, _ := dir.LoadLineage(d) // an unreadable record shows no refusal
	for _, p := range r.Peers {
		if p.Lacked != (lineage.Mark{}) {
			return true
		}
	}
	return false
}
