package offlineapi

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/member/datadir"
)

func TestCallers(t *testing.T) {
	tree := &offline.Tree{}
	mounted := Config{Tree: func() *offline.Tree { return tree }, Owns: func(uid uint32) bool { return uid == 1000 }}
	for _, tt := range []struct {
		cfg  Config
		uid  uint32
		want error
	}{
		{mounted, 0, nil},
		{mounted, 1000, nil},
		{mounted, 1001, errs.Permission.Err()},
		{Config{Tree: func() *offline.Tree { return nil }}, 0, errs.Unavailable.Err()},
		{Config{}, 0, errs.NotSupported.Err()},
	} {
		if _, err := New(tt.cfg).tree(api.WithPeer(t.Context(), socket.Cred{UID: tt.uid})); !errors.Is(err, tt.want) {
			t.Errorf("uid %d: got %v, want %v", tt.uid, err, tt.want)
		}
	}
}

func TestDescends(t *testing.T) {
	if !descends(syscall.Gettid(), os.Getpid()) || !descends(syscall.Gettid(), os.Getppid()) || descends(os.Getppid(), os.Getpid()) {
		t.Error("wrong ancestry")
	}
}

func TestUnsentChangesOutlastLeaving(t *testing.T) {
	for _, changed := range []bool{false, true} {
		dir := datadir.Dir{Path: t.TempDir(), FS: disk.Real, Log: slog.New(slog.DiscardHandler)}
		local, err := localcopy.Open(localcopy.Config{FS: dir.FS, Dir: dir.Join(datadir.DirOffline, "1001", "0"), Limit: func() int64 { return 1 << 20 }, Now: clock.Wall, Log: dir.Log,
			Rights: func() meta.User { return meta.User{UID: 1001} }})
		if err != nil {
			t.Fatal(err)
		}
		local.Cache.Intern(meta.Attr{Ino: ids.RootInode, Mode: syscall.S_IFDIR | 0o755, Nlink: 2, Uid: 1001})
		if local.Disconnect(); changed {
			_, err = local.Editor.Apply(meta.Op{Kind: meta.OpSetAttr, Ino: ids.RootInode, Mask: meta.SetMode, Mode: 0o700})
		}
		if err := errors.Join(err, local.Close()); err != nil {
			t.Fatal(err)
		}
		if err := CheckSent(dir, nil, 0); errs.Has(err, errs.Busy) != changed {
			t.Errorf("changed %v: %v", changed, err)
		}
		if err := errors.Join(os.WriteFile(dir.Join(datadir.FileNode), nil, 0o600), SaveUnsent(dir), dir.Forget()); err != nil {
			t.Fatal(err)
		}
		if left, _ := filepath.Glob(dir.Join("*", "1001")); (len(left) > 0) != changed {
			t.Errorf("changed %v: left %v", changed, left)
		}
	}
}
