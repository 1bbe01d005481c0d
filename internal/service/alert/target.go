package alert

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/sys/shell"
)

const (
	// sendLimit bounds one delivery.
	sendLimit = 15 * time.Second
	// maxTarget bounds a URL or a command, in bytes.
	maxTarget = 4096
)

// target is a webhook, a shell command or a user who gets notices. The first two may contain secrets.
type target struct {
	URL     string `cbor:"1,keyasint,omitempty"`
	Command string `cbor:"2,keyasint,omitempty"`
	User    string `cbor:"3,keyasint,omitempty"`
	UID     uint32 `cbor:"4,keyasint,omitempty"` // of User, in the cluster
}

func (t target) check() error {
	switch {
	case t.User != "" && t.URL+t.Command != "", t.User == "" && (t.URL == "") == (strings.TrimSpace(t.Command) == ""):
		return errs.E(errs.Invalid, "", "", "an alert needs either a URL or a command or a user")
	case len(t.URL)+len(t.Command) > maxTarget:
		return errs.E(errs.TooLarge, "", "", "the URL or command exceeds %d bytes", maxTarget)
	case t.URL != "" && t.host() == "":
		return errs.E(errs.Invalid, "", "", "the URL must be one line of the form https://HOST/PATH or http://HOST/PATH")
	}
	return nil
}

// host returns the part of a valid URL that may be shown, and otherwise "".
func (t target) host() string {
	u, err := url.Parse(t.URL)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return ""
	}
	return u.Host
}

func cipherFor(master pki.Secret, name string) cipher.AEAD {
	key := master.Derive("alert", []byte(name))
	block, _ := aes.NewCipher(key[:])              // fails only for other key sizes
	aead, _ := cipher.NewGCMWithRandomNonce(block) // fails only for other ciphers
	return aead
}

func (t target) seal(master pki.Secret, name string) []byte {
	return cipherFor(master, name).Seal(nil, nil, wire.MustMarshal(t), nil)
}

// targetOf decrypts an alert's target.
func targetOf(a *alert, master pki.Secret) (t target, err error) {
	b, err := cipherFor(master, nameOf(a)).Open(nil, nil, a.Value.Sealed, nil)
	if err != nil || wire.Unmarshal(b, &t) != nil {
		return target{}, errs.E(errs.Corrupt, "", "", "the alert cannot be decrypted; remove it and add it again")
	}
	return t, nil
}

// sendEvents halves a message that the receiver finds too large. The same message would otherwise be refused for ever, and
// hold back all later ones.
func (t target) sendEvents(ctx context.Context, cluster, sender string, list []events.Event) error {
	for limit := min(len(list), maxEvents); ; limit /= 2 {
		if err := t.send(ctx, compose(cluster, sender, list, limit)); limit <= 1 || !errs.Has(err, errs.TooLarge) {
			return err
		}
	}
}

func (t target) send(ctx context.Context, m message) error {
	body, err := json.Marshal(m)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, sendLimit)
	defer cancel()
	if t.URL != "" {
		err = t.post(ctx, body)
	} else {
		err = t.run(ctx, m.plain, body)
	}
	if err != nil && ctx.Err() == context.DeadlineExceeded {
		return errs.E(errs.Timeout, "", "", "the delivery did not finish within %v", sendLimit)
	}
	return err
}

// run passes the command through the environment, because all users can read a process's arguments. It discards the
// output, which may quote the command.
func (t target) run(ctx context.Context, text string, body []byte) error {
	if _, err := shell.Run(ctx, `eval "$UNUM_ALERT_COMMAND"`, text, "UNUM_ALERT_COMMAND="+t.Command, "UNUM_ALERT="+string(body)); err != nil {
		return errs.E(errs.IO, "", "", "the command failed: %v", err)
	}
	return nil
}

// client follows no redirect, which would drop the message or pass the URL to another host.
var client = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

func (t target) post(ctx context.Context, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, t.URL, bytes.NewReader(body))
	if err != nil {
		return errs.E(errs.Invalid, "", "", "the URL is invalid")
	}
	req.Close = true
	req.Header.Set("Content-Type", "application/json")
	resp, err := client.Do(req)
	if err != nil {
		return errs.E(errs.IO, "", "", "cannot reach %s: %s", t.host(), cause(err))
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		class := errs.IO
		if resp.StatusCode == http.StatusRequestEntityTooLarge || resp.StatusCode == http.StatusBadRequest { // ntfy's answer above 4,096 bytes
			class = errs.TooLarge
		}
		return errs.E(class, "", "", "%s answered %d %s", t.host(), resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}

// cause describes a failed request. Errors of other types can quote the URL.
func cause(err error) string {
	if e, ok := errors.AsType[*net.OpError](err); ok {
		return e.Err.Error()
	}
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return e.Error()
	}
	return "it sent no valid answer; check the scheme and the port"
}
