package agent

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
)

func TestMayBorrow(t *testing.T) {
	job := JobRecord{UID: 4711}
	if !job.mayBorrow(idmap.IDs{UID: 4711}) {
		t.Error("a job that runs as its owner may not use its old node's files")
	}
	if job.mayBorrow(idmap.IDs{UID: 0}) {
		t.Error("a job that has become root may use its old node's files")
	}
}
