package datadir

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/cluster/state"
)

// FuzzNodeFile reads node.json and the volume key from any bytes: what is taken
// names a node, and reads the same when it is written again.
func FuzzNodeFile(f *testing.F) {
	good, err := Info{Cluster: "c", Node: 3, Role: state.RoleStore, Addr: "a:1", Peers: map[string]string{"n1": "b:1"}}.Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(bytes.Replace(good, []byte(fmt.Sprintf(`"version": %d`, Version)), []byte(fmt.Sprintf(`"version": %d`, Version+1)), 1))
	f.Add([]byte(`{"version": 2, "cluster": "c", "node": "n1", "role": "store"}`))
	f.Add([]byte(`{"version": 4, "sum": ""}`))
	f.Add(EncodeKey([32]byte{1}))
	f.Add(make([]byte, 32))
	f.Fuzz(func(t *testing.T, b []byte) {
		if key, err := DecodeKey(b); err == nil && !bytes.Equal(EncodeKey(key)[:32], b[:32]) {
			t.Fatal("another key")
		}
		d, err := DecodeInfo(b)
		if err != nil {
			return
		}
		if d.Node == 0 || d.Cluster == "" || d.Role < state.RoleStore || d.Role > state.RoleWitness || d.Version > Version {
			t.Fatalf("%+v is taken for a node", d)
		}
		again, err := d.Encode()
		if err != nil {
			t.Fatal(err)
		}
		e, err := DecodeInfo(again)
		if err != nil || e.Node != d.Node || e.Cluster != d.Cluster || e.Addr != d.Addr || len(e.Peers) != len(d.Peers) {
			t.Fatalf("%+v became %+v, %v", d, e, err)
		}
	})
}
