package catalog

import (
	"testing"

	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir/recordtest"
)

func FuzzCatalogRecord(f *testing.F) {
	recordtest.Fuzz(f, "testdata/catalog-v1", savedCatalog{
		Members: []state.Member{{ID: 1, Role: state.RoleStore, Addr: "alpha:7400"}},
		Volumes: state.Volumes{Next: 2},
		Sets:    []VolumeSettings{{ID: 1, Quota: 1 << 20, Offline: true}},
	})
}
