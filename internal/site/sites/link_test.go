package sites

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/site/sitelink"
)

func TestAdmit(t *testing.T) {
	token, peer, other := []byte("token"), sitelink.PublicKey{1}, sitelink.PublicKey{2}
	l := &Link{Invitation: sha256.Sum256(token), Expires: 100}
	for i, c := range []struct {
		from   sitelink.PublicKey
		secret []byte
		now    int64
		want   string
	}{
		{peer, nil, 1, "does not belong"}, {peer, []byte("guess"), 1, "does not belong"}, {peer, token, 100, "expired"}, {peer, token, 99, "<nil>"},
		{other, token, 99, "already been used"}, {other, nil, 99, "does not belong"}, {peer, nil, 999, "<nil>"},
	} {
		if err := l.admit(c.from, sitelink.Hello{Secret: c.secret}, time.Unix(c.now, 0)); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("step %d: %v, want %s", i, err, c.want)
		}
	}
}

func TestFalseOffers(t *testing.T) {
	for _, o := range []Offer{{Rights: Rights{Read: []string{"../x"}}}, {Rights: Rights{Users: map[string]string{"a": "\xff"}}}, {Promoted: []string{"\x1b"}}, {Addrs: []string{"a b"}},
		{Rights: Rights{Mirror: slices.Repeat([]string{"v"}, 4*MaxVolumes)}}} {
		if o.check() == nil {
			t.Errorf("%.80v was accepted", fmt.Sprint(o))
		}
	}
}
