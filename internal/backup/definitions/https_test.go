package definitions

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/service/https/certs"
)

func TestCertificatesAreOnlyInEncryptedBackups(t *testing.T) {
	_, private, _ := ed25519.GenerateKey(nil)
	key, old := must(x509.MarshalPKCS8PrivateKey(private)), original(t)
	o := state.Object{Kind: state.CertificateObject, Name: "shop.test", Value: wire.MustMarshal(certs.Record{Sealed: key})}
	o.Value = must(certs.Seal(old.key, o))
	old.put(o)
	old.put(state.Object{Kind: state.HostGrantObject, Name: "*.test", Value: wire.MustMarshal(certs.Grant{UID: 1000})})

	r := fresh(t)
	must(r.restore(old.export(&old.key)))
	o = must(r.view().Object(o.Kind, o.Name))
	same(t, "key", decode[certs.Record](must(certs.Unseal(r.key, o))).Sealed, key)

	r, plain := fresh(t), old.export(nil)
	mentions(t, must(r.restore(plain)), "HTTPS certificates and ACME settings (1)")
	same(t, "grants", len(must(r.view().Objects(state.HostGrantObject))), 1)
	same(t, "key in clear", bytes.Contains(o.Value, key) || bytes.Contains(must(plain.Encode()), key), false)
}
