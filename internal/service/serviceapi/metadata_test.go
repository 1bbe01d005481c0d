package serviceapi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestMetadataIsBounded(t *testing.T) {
	long := map[string]string{"licence": strings.Repeat("x", maxMetadata), "traefik.enable": "true"}
	m, err := metadataFromAPI(&api.ContainerMetadata{}, &api.ServiceProgram{Labels: long})
	if err != nil || fmt.Sprint(m.ImageLabels) != "map[traefik.enable:true]" {
		t.Errorf("an image's labels: %.100v, %v", m, err)
	}
	if _, err := metadataFromAPI(&api.ContainerMetadata{Labels: long}, nil); !errs.Has(err, errs.TooLarge) {
		t.Errorf("a service's labels: %v", err)
	}
}

func TestLabelsAreQuotedAndPrivate(t *testing.T) {
	was := &servicestate.Metadata{Labels: map[string]string{"auth": "old hash", "gone": "", "same": "x"}}
	now := &servicestate.Metadata{Labels: map[string]string{"auth": "new hash", "\x1b[2J": "", "same": "x"}}
	const want = `container label: set "\x1b[2J"; container label: change "auth"; container label: unset "gone"`
	if got := strings.Join(metadataDifferences(was, now), "; "); got != want {
		t.Error(got)
	}
	v := &servicestate.Version{Spec: servicestate.Spec{Metadata: now}}
	if toAPI(v, false).Metadata != nil || len(toAPI(v, true).Metadata.Labels) != 3 {
		t.Error("only the owner must see the labels")
	}
}

func TestOnlyAVersionWithoutMetadataGetsItInPlace(t *testing.T) {
	v := &servicestate.Version{Spec: servicestate.Spec{Metadata: &servicestate.Metadata{Name: "web"}}}
	for _, was := range []*servicestate.Metadata{nil, {}} {
		var s servicestate.Service
		stored := wire.MustMarshal(servicestate.Service{Current: servicestate.Version{Number: 1, Spec: servicestate.Spec{Metadata: was}}})
		if err := wire.Unmarshal(stored, &s); err != nil {
			t.Fatal(err)
		}
		adopted, restarts := adoptMetadata(&s, v) != nil, differences(&s.Current, v) != nil
		if adopted != (was == nil) || restarts == adopted {
			t.Errorf("after %v: adopted %v, restarts %v", was, adopted, restarts)
		}
	}
}
