package serviceapi

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

// A Compose file gives both when container_name is the service's name with capitals.
func TestAliasesThatDifferInCase(t *testing.T) {
	m, err := membership(&api.ServiceMembership{Name: "shop", Service: "web",
		Networks: []*api.ServiceAttachment{{Name: "shop_default", Aliases: []string{"Web", "web"}}}})
	if err != nil || !slices.Equal(m.Networks[0].Aliases, []string{"web"}) {
		t.Errorf("got %+v, %v", m, err)
	}
}
