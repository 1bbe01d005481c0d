package inspect

import (
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

func TestReferences(t *testing.T) {
	dir := machine(t)
	log, err := net.ListenPacket("unixgram", dir+"/log")
	must(t, err)
	defer log.Close()
	for words, want := range map[string]string{
		"pidfd":               "of a process outside the job",
		"dial-unixgram=@/log": "it is connected to " + dir + "/log, a program outside the job",
		"name=@/log":          "it has " + dir + "/log open",
	} {
		if _, err := Take(start(t, dir, words), false); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", words, err)
		}
	}
	s := take(t, start(t, dir, "watch=@/tmp/a watch=@/a datagrams=@/tmp/s"))
	if got := s.Scratch(); !slices.Equal(got, []string{dir + "/tmp/a", dir + "/tmp"}) {
		t.Errorf("to be copied: %v", got)
	}
}

func TestWatchOfRemovedFile(t *testing.T) {
	dir := machine(t)
	shm, err := os.MkdirTemp("/dev/shm", "test-") // a tmpfs
	must(t, err)
	defer os.RemoveAll(shm)
	tmpfiles.Areas = append(tmpfiles.Areas, shm)
	for _, path := range []string{dir + "/tmp/w", shm + "/w"} {
		must(t, os.WriteFile(path, nil, 0o644))
		j := start(t, dir, strings.ReplaceAll("read=% watch=% remove=%", "%", path))
		if _, err := Take(j, false); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "which was removed") {
			t.Errorf("%s: %v", path, err)
		}
	}
}
