package container

import "github.com/unum-os/unum/internal/base/ids"

// Run is one incarnation of a container's job. The cluster gives a run to one node at most, so the run that has last
// had a writable layer identifies the layer's content.
type Run struct {
	Job         ids.Job         `cbor:"1,keyasint"`
	Incarnation ids.Incarnation `cbor:"2,keyasint"`
}

// Heirs says which writable layers a node keeps. The key is the run that has last had a layer. The value is the run that
// continues with the layer on that node, or the key itself while there is none.
type Heirs map[Run]Run
