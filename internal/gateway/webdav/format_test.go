package webdav

import (
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
)

// Volumes keep these bytes, and nodes of different releases read them.
func TestStoredFormats(t *testing.T) {
	l := lock{Token: "opaquelocktoken:41000000-0000-0000-0000-000000000002", Path: lockPath{9}, Deep: true, UID: 7, Expires: 8, Owner: "o", OwnerHref: true}
	for _, c := range []struct{ got, want string }{
		{hex.EncodeToString(wire.MustMarshal(l)), "a601810902f50307040805616f06f5"},
		{hex.EncodeToString(wire.MustMarshal(storedProperty{"s", "n", "l", []byte("x")})), "a401617302616e03616c044178"},
		{hex.EncodeToString(encodePage(lockTable{&l})), "818250" + "41000000000000000000000000000002" + "a601810902f50307040805616f06f5"},
		{pageName(pageOf(l.Token), 7), "trusted.unum.webdav.locks.1.7"},
		{attributeFor(xml.Name{Space: "s", Local: "n"}), "user.unum.webdav-property.020d597303ecc15fd2ebf71d286e2f3d"},
		{fmt.Sprintf("%016x", digest(resourcePath{"a", "b"})), "[41a0370c3d9f4277 abccbe9b24d2bbd3]"},
	} {
		if c.got != c.want {
			t.Errorf("%s, want %s", c.got, c.want)
		}
	}
}
