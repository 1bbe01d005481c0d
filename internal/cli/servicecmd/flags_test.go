package servicecmd

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
)

func TestUpdateByFlags(t *testing.T) {
	spec := &api.ServiceSpec{Image: "old", Cpus: 2, Memory: 1 << 30, Limit: true, Labels: []string{"a=b"}, Secrets: []string{"key"}, Mounts: []string{"v:/v"},
		Env: convert[[]byte]([]string{"A=1", "B=2", "C=3"})}
	cmd := &cobra.Command{}
	flags := newSpecFlags(cmd, true)
	if err := cmd.ParseFlags(strings.Fields("--cpus 0 --limit=false --label c=d,e=f --label g=h --secret= --image= -e A=4 --unset-env A,B --workdir /srv")); err != nil {
		t.Fatal(err)
	}
	want := &api.ServiceSpec{Memory: 1 << 30, Labels: []string{"c=d", "e=f", "g=h"}, Mounts: []string{"v:/v"}, Env: convert[[]byte]([]string{"C=3", "A=4"}), Dir: []byte("/srv")}
	if err := flags.apply(spec, []string{"web"}); err != nil || !proto.Equal(spec, want) {
		t.Errorf("%v, %v", spec, err)
	}
}

func TestEveryJobOptionIsHandled(t *testing.T) {
	for _, o := range jobopt.Options {
		if o.Refusal(jobopt.Service) == nil && applyJobOptions(new(api.ServiceSpec), []jobopt.Value{{Name: o.Name}}) != nil {
			t.Errorf("--%s is not handled", o.Name)
		}
	}
}
