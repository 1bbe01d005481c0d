package recovery

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
)

// unum up --without promises to lose no write, which a node that the other has refused as an old copy cannot keep.
func TestOldCopyDoesNotContinueAlone(t *testing.T) {
	dir := datadir.Dir{Path: t.TempDir(), FS: disk.Real, Log: slog.New(slog.DiscardHandler)}
	info := datadir.Info{Version: datadir.Version, Cluster: "c", Node: 2, Role: state.RoleStore, Addr: "192.0.2.2:7400"}
	var record lineage.Record
	record.Set(1, lineage.Peer{Lacked: lineage.Mark{Start: 1, ID: 7}})
	if err := errors.Join(dir.SaveInfo(info), dir.SaveLineage(info, record)); err != nil {
		t.Fatal(err)
	}
	if _, err := dir.LoadInfo(); err != nil {
		t.Fatal(err)
	}
	rc := &Recoverer{cfg: Config{Self: 2, Role: info.Role, Without: 1, Dir: dir, File: datadir.NewNodeFile(dir, info)}}
	if err := rc.CheckWithout(nil); !errs.Has(err, errs.Invalid) || !strings.Contains(err.Error(), "old copy") {
		t.Errorf("the check gives %v", err)
	}
}
