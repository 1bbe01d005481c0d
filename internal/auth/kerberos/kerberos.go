// Package kerberos presents and checks Kerberos tickets.
//
// A request carries a challenge that names the cluster and the node, so a copy is useless anywhere else.
//
// The name in a ticket does not identify an account of Active Directory, which gives the computer OPS$ tickets in the
// name "ops". Only the ticket's privilege attribute certificate (PAC) does, so a ticket needs one by default.
package kerberos

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

const (
	// maxSkew is how far the clocks of a user's machine and a storage node may differ.
	maxSkew = 5 * time.Minute
	// MaxMessage bounds the bytes of a request or a keytab. Tickets of Active Directory reach 48 KiB.
	MaxMessage = 64 << 10
	// challengeType is the type of the checksum that holds the challenge. Negative ones are for local use.
	challengeType = -7400
	// WithoutPACSetting is the cluster setting whose value "yes" stands for Service.AcceptWithoutPAC.
	WithoutPACSetting = "settings/kerberos-without-pac"
)

// strong lists the encryption types that are accepted: those with AES.
var strong = []int32{etypeID.AES128_CTS_HMAC_SHA1_96, etypeID.AES256_CTS_HMAC_SHA1_96, etypeID.AES128_CTS_HMAC_SHA256_128, etypeID.AES256_CTS_HMAC_SHA384_192}

// orMalformed turns a panic into an error, because the library's decoders do not check all lengths.
func orMalformed(err *error, c errs.Class, what string) {
	if recover() != nil {
		*err = errs.E(c, "", "", "the %s is malformed", what)
	}
}

// Service has the keys of one service principal.
type Service struct {
	Name, Realm string
	// AcceptWithoutPAC is for KDCs that issue no PACs. It is unsafe in Active Directory, where any client can decline its PAC.
	AcceptWithoutPAC bool
	keys             *keytab.Keytab
}

// Principal returns the name with the realm.
func (s *Service) Principal() string { return s.Name + "@" + s.Realm }

// ParseKeytab reads a keytab.
func ParseKeytab(b []byte) (s *Service, err error) {
	defer orMalformed(&err, errs.Invalid, "keytab")
	s = &Service{keys: keytab.New()}
	if len(b) > MaxMessage || s.keys.Unmarshal(b) != nil { // its error would show keys
		return nil, errs.E(errs.Invalid, "", "", "the file is not a keytab").WithRemedy("kadmin ktadd -k FILE unum/CLUSTER")
	}
	usable := false
	for _, e := range s.keys.Entries {
		name := strings.Join(e.Principal.Components, "/")
		if s.Name != "" && (name != s.Name || e.Principal.Realm != s.Realm) {
			return nil, errs.E(errs.Invalid, "", "", "the keytab has more than one principal").WithRemedy("kadmin ktadd -k NEW-FILE unum/CLUSTER")
		}
		s.Name, s.Realm, usable = name, e.Principal.Realm, usable || slices.Contains(strong, e.Key.KeyType)
	}
	if !usable {
		return nil, errs.E(errs.Invalid, "", "", "the keytab has no AES key")
	}
	return s, nil
}

// Verify returns the name of the user who made a request, and when the ticket ends. It accepts only users of the
// service's own realm, and no machine accounts. Errors have class Unauthorized.
func (s *Service) Verify(request, challenge []byte) (user string, ends time.Time, err error) {
	defer orMalformed(&err, errs.Unauthorized, "Kerberos request")
	refuse := func(format string, args ...any) (string, time.Time, error) {
		return "", time.Time{}, errs.E(errs.Unauthorized, "", "", "%.300s", printable.String(fmt.Sprintf(format, args...)))
	}
	var r messages.APReq
	if len(request) > MaxMessage || r.Unmarshal(request) != nil {
		return refuse("the Kerberos request is malformed")
	}
	if !slices.Contains(strong, r.Ticket.EncPart.EType) {
		return refuse("the ticket is not encrypted with AES")
	}
	if ok, err := r.Verify(s.keys, maxSkew, types.HostAddress{}, nil); !ok || err != nil {
		return refuse("the ticket is not valid for %s: %v", s.Principal(), err)
	}
	t := r.Ticket.DecryptedEncPart // the authenticator's realm is only the client's claim
	switch {
	case r.Authenticator.Cksum.CksumType != challengeType || !bytes.Equal(r.Authenticator.Cksum.Checksum, challenge):
		return refuse("the Kerberos request was made for another machine")
	case t.CRealm != s.Realm || len(t.CName.NameString) != 1:
		return refuse("%s@%s is not a plain user of the realm %s", t.CName.PrincipalNameString(), t.CRealm, s.Realm)
	}
	user = t.CName.NameString[0]
	pacs, err := findPACs(t.AuthorizationData)
	if err != nil {
		return refuse("%v", err)
	}
	if len(pacs) == 0 && !s.AcceptWithoutPAC {
		return "", time.Time{}, errs.E(errs.Unauthorized, "", "", "the ticket has no PAC, so it could belong to a machine account").
			WithRemedy("kinit --request-pac; if the KDC issues no PACs and is not Active Directory, an administrator can run unum record put %s yes", WithoutPACSetting)
	}
	key, _, err := s.keys.GetEncryptionKey(r.Ticket.SName, r.Ticket.Realm, r.Ticket.EncPart.KVNO, r.Ticket.EncPart.EType)
	if err != nil {
		return refuse("the ticket is not valid for %s: %v", s.Principal(), err)
	}
	for _, pac := range pacs {
		if err := checkPAC(pac, key, user); err != nil {
			return refuse("%v", err)
		}
	}
	return user, t.EndTime, nil
}

// Request gets a ticket for a service principal with the caller's credential cache, and returns the request for Verify.
func Request(service string, challenge []byte) (_ []byte, err error) {
	defer orMalformed(&err, errs.Invalid, "credential cache")
	file := strings.TrimPrefix(cmp.Or(os.Getenv("KRB5CCNAME"), fmt.Sprint("/tmp/krb5cc_", os.Getuid())), "FILE:")
	cache, err := credentials.LoadCCache(file)
	if err != nil {
		return nil, errs.E(errs.NotFound, "read the credential cache", "", "%v", err).
			WithRemedy("export KRB5CCNAME=FILE:$(mktemp); kinit   (KEYRING and KCM caches are not supported)")
	}
	name, realm, _ := strings.Cut(service, "@")
	if got := cache.GetClientRealm(); got != realm {
		return nil, errs.E(errs.Invalid, "", "", "your ticket is of the realm %q, but the cluster belongs to %s", got, realm).WithRemedy("kinit USER@%s", realm)
	}
	conf := config.New()
	conf.Realms = []config.Realm{{Realm: realm, KDC: listedKDCs(realm, filepath.SplitList(cmp.Or(os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf")), 0)}}
	conf.LibDefaults.DefaultRealm, conf.LibDefaults.DNSLookupKDC, conf.LibDefaults.DefaultTGSEnctypeIDs = realm, true, strong
	var ticket messages.Ticket
	var key types.EncryptionKey
	c, err := client.NewFromCCache(cache, conf)
	if err == nil {
		ticket, key, err = c.GetServiceTicket(name)
	}
	if err != nil {
		return nil, errs.E(errs.Unavailable, "get a ticket for", service, "%s", printable.String(err.Error())).WithRemedy("kinit, if klist shows that your ticket has expired")
	}
	return present(ticket, key, c.Credentials.CName(), challenge)
}

func present(ticket messages.Ticket, key types.EncryptionKey, user types.PrincipalName, challenge []byte) ([]byte, error) {
	a, err := types.NewAuthenticator(ticket.Realm, user)
	if err != nil {
		return nil, err
	}
	a.Cksum = types.Checksum{CksumType: challengeType, Checksum: challenge}
	r, err := messages.NewAPReq(ticket, key, a)
	if err != nil {
		return nil, err
	}
	return r.Marshal()
}

// maxIncludes bounds the nesting of configuration files.
const maxIncludes = 4

// listedKDCs returns a realm's servers in configuration files. The library's parser refuses common settings, and
// follows no includes.
func listedKDCs(realm string, files []string, depth int) (kdcs []string) {
	for _, file := range files {
		text, _ := os.ReadFile(file) // DNS can do without
		var blocks []string
		for line := range strings.Lines(string(text)) {
			switch w := strings.Fields(strings.Replace(line, "=", " = ", 1)); {
			case len(w) == 0 || strings.ContainsAny(w[0][:1], "#;"):
			case len(w) == 2 && (w[0] == "include" || w[0] == "includedir") && depth < maxIncludes:
				inside, _ := filepath.Glob(filepath.Join(w[1], "*"))
				kdcs = append(kdcs, listedKDCs(realm, append(inside, w[1]), depth+1)...)
			case len(w) > 2 && w[2] == "{":
				blocks = append(blocks, w[0])
			case w[0][0] == '}' && len(blocks) > 0:
				blocks = blocks[:len(blocks)-1]
			case len(w) > 2 && w[0] == "kdc" && slices.Equal(blocks, []string{realm}):
				if _, _, err := net.SplitHostPort(w[2]); err != nil {
					w[2] = net.JoinHostPort(strings.Trim(w[2], "[]"), "88")
				}
				kdcs = append(kdcs, w[2])
			}
		}
	}
	return kdcs
}
