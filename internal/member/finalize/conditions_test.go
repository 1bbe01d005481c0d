package finalize

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health/healthtest"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/power"
)

func TestUnfinishedUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := datadir.NewNodeFile(datadir.Dir{}, datadir.Info{Version: datadir.FormatFor(clusterversion.Oldest)})
		cat := catalog.New(catalog.Config{File: file, Changed: func() {}})
		f := New(Config{Self: 1, Role: state.RoleStore, File: file, Catalog: cat})
		cluster := catalog.Snapshot{Version: clusterversion.Oldest - 1, Power: map[ids.Node]power.Summary{3: {Phase: power.Asleep}}}
		for i, role := range []state.Role{state.RoleStore, state.RoleStore, state.RoleStore, state.RoleWitness, state.RoleClient} {
			cluster.Members = append(cluster.Members, state.Member{ID: ids.Node(i + 1), Role: role, State: state.Active})
		}
		expect := func(want ...string) {
			t.Helper()
			cat.Set(cluster)
			healthtest.Expect(t, f.ReportHealth, want...)
		}
		expect() // as in a new cluster
		f.RecordReport(1, &members.Report{Newest: clusterversion.Newest, Oldest: clusterversion.Oldest})
		f.RecordReport(2, nil)
		expect("cluster-too-old cluster;conversion of the cluster is unfinished: n2 does not answer\n;unum upgrade convert")

		time.Sleep(2 * answerLife)
		cluster.Version = clusterversion.Oldest
		const notFinalized = "upgrade-unfinished cluster;from 0.5 to 0.6 is not finalized;sudo unum upgrade finalize"
		expect(notFinalized)

		f.RecordReport(1, &members.Report{Newest: clusterversion.Newest, Oldest: clusterversion.Oldest})
		f.RecordReport(2, &members.Report{Newest: clusterversion.Oldest, Oldest: clusterversion.Oldest})
		f.RecordReport(3, nil)
		f.RecordReport(4, nil)
		f.RecordReport(5, &members.Report{})
		expect("upgrade-unfinished cluster;is unfinished: n2 runs release 0.5;n3 is asleep;n4 does not answer\n")

		cluster.Intended = clusterversion.Newest
		expect("upgrade-unfinished cluster;has begun;still has version 0.5: n1 has not converted;n2 runs release 0.5;completes by itself")

		cluster.Intended = 0
		time.Sleep(2 * answerLife)
		expect(notFinalized)

		cluster.Version = clusterversion.Newest
		expect()
	})
}

func TestClientOfAClusterThatIsTooOld(t *testing.T) {
	file := datadir.NewNodeFile(datadir.Dir{}, datadir.Info{Version: datadir.ClientFormat})
	cat, informed := catalog.New(catalog.Config{File: file, Changed: func() {}}), false
	f := New(Config{Self: 2, Role: state.RoleClient, File: file, Catalog: cat, Informed: func() bool { return informed }})
	healthtest.Expect(t, f.ReportHealth) // offline, it knows no version

	informed = true
	healthtest.Expect(t, f.ReportHealth, "cluster-too-old cluster;older than a finalized 0.5;install release 0.5 on this machine")
	cat.Set(catalog.Snapshot{Version: clusterversion.Oldest})
	if err := f.CheckSupported(); err != nil {
		t.Error(err)
	}
}
