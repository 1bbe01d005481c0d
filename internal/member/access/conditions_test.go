package access

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health/healthtest"
)

func TestOldClientIsRefusedAndNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gt := NewGate(GateConfig{Catalog: catalog.New(catalog.Config{File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{})})})
		gt.releases.byNode[4] = clientRelease{asked: time.Now(), tooOld: true}
		gt.releases.byNode[5] = clientRelease{asked: time.Now()}
		// With any other class, the client could take its unsent changes for rejected.
		if err := gt.checkClientRelease(4); !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "upgrade Unum on this machine") {
			t.Errorf("the old client: %v", err)
		}
		if err := gt.checkClientRelease(5); err != nil {
			t.Error(err)
		}
		healthtest.Expect(t, gt.ReportHealth, "client-too-old n4;n4 is refused;before 0.5")

		time.Sleep(askReleaseEvery) // it has stopped calling
		healthtest.Expect(t, gt.ReportHealth)
	})
}
