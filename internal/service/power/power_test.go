package power

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	rules "github.com/unum-os/unum/internal/sched/power"
)

func golden(t testing.TB, name string) state.Object {
	b, err := os.ReadFile(filepath.Join("testdata", name+".cbor"))
	if err != nil {
		t.Fatal(err)
	}
	return state.Object{Name: name, Value: b}
}

func TestGolden(t *testing.T) {
	settings := rules.Settings{Auto: true, Idle: time.Second, Timeout: 2 * time.Second}
	node := rules.Record{Phase: rules.Asleep, Reason: "r", Since: 7, Manual: true, Failure: "f",
		Target: rules.Target{Addr: netip.MustParseAddr("192.0.2.4"), MAC: "02:00:00:00:00:04"}}
	objects := []state.Object{golden(t, settingsName), golden(t, "n4")}
	if rs := decode(objects); rs.settings != settings || rs.of(4).Record != node {
		t.Errorf("decoded %+v", rs)
	}
	for i, v := range []any{settings, node} {
		if got := wire.MustMarshal(v); !bytes.Equal(got, objects[i].Value) {
			t.Errorf("%s is encoded as %x", objects[i].Name, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(golden(f, settingsName).Value)
	f.Add(golden(f, "n4").Value)
	f.Fuzz(func(t *testing.T, b []byte) {
		rs := decode([]state.Object{{Name: settingsName, Value: b}, {Name: "n4", Value: b}})
		r := rs.of(4)
		if again := decode([]state.Object{nodeStore.Encode(r.stored())}).of(4); again != r || checkSettings(rs.settings) != nil {
			t.Errorf("%+v became %+v", rs, again)
		}
	})
}

func TestSuspendOutcomes(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	if err := suspend(t.Context(), log, fmt.Sprint("kill -CONT ", os.Getpid()), time.Minute); err != nil {
		t.Errorf("after a sleep: %v", err)
	}
	if err := suspend(t.Context(), log, "echo secret; exit 3", time.Minute); !errs.Has(err, errs.IO) || strings.Contains(err.Error(), "secret") {
		t.Errorf("after a failure: %v", err)
	}
	for _, command := range []string{"true", "sleep 5"} {
		if err := suspend(t.Context(), log, command, time.Millisecond); !errs.Has(err, errs.Timeout) {
			t.Errorf("after %s: %v", command, err)
		}
	}
}

func TestNoSleepWithoutCommand(t *testing.T) {
	if why := new(Service).obstacle(t.Context()); !strings.Contains(why, "suspend-command") {
		t.Errorf("obstacle %q", why)
	}
}
