package alert

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/cluster/events"
)

func TestTargetStaysSecret(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/", http.StatusFound)
		case "/refused":
			http.Error(w, r.RequestURI, http.StatusForbidden)
		case "/echo":
			c, _, _ := http.NewResponseController(w).Hijack()
			fmt.Fprintln(c, r.RequestURI)
			c.Close()
		}
	}))
	defer server.Close()
	for want, to := range map[string]target{
		"302": {URL: server.URL + "/moved?SECRET"}, "403": {URL: server.URL + "/refused?SECRET"}, "cannot reach": {URL: server.URL + "/echo?SECRET"},
		"https://HOST": {URL: "SECRET"}, "one line": {URL: server.URL + "/\nSECRET"}, "either": {}, "status 3": {Command: "echo SECRET; exit 3"},
	} {
		err := to.check()
		if err == nil {
			err = to.send(t.Context(), message{})
		}
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "SECRET") {
			t.Errorf("%+v: %v; want %q", to, err, want)
		}
		a := &alert{Name: prefix + "a", Value: record{Sealed: to.seal(pki.Secret{}, "a")}}
		if got, err := targetOf(a, pki.Secret{}); err != nil || got != to || bytes.Contains(store.Encode(a).Value, []byte("SECRET")) {
			t.Errorf("%+v is stored as %q: %v", to, a.Value.Sealed, err)
		}
	}
}

func TestWebhook(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var got map[string]any
		err := json.NewDecoder(r.Body).Decode(&got)
		if err != nil || r.Method != "POST" || r.Header.Get("Content-Type") != "application/json" || !strings.HasSuffix(fmt.Sprint(got["text"]), "disk-low: n2 is full") {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer server.Close()
	if err := (target{URL: server.URL}).sendEvents(t.Context(), "id", "n1", []events.Event{{Code: "disk-low", Text: "n2 is full"}}); err != nil {
		t.Error(err)
	}
}

func TestReceiverWithASizeLimit(t *testing.T) {
	var got message
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 4096 || r.URL.Path == "/never" || json.NewDecoder(r.Body).Decode(&got) != nil {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer server.Close()
	list := slices.Repeat([]events.Event{{Code: "disk-low", Text: strings.Repeat("x", 100)}}, 40)
	if err := (target{URL: server.URL}).sendEvents(t.Context(), "id", "n1", list); err != nil || len(got.Events) < 2 || got.Omitted+len(got.Events) != len(list) {
		t.Errorf("%d events and %d omitted: %v", len(got.Events), got.Omitted, err)
	}
	if err := (target{URL: server.URL + "/never"}).sendEvents(t.Context(), "id", "n1", list); !strings.Contains(fmt.Sprint(err), "400") {
		t.Errorf("a receiver that refuses everything: %v", err)
	}
}

func TestTextStaysText(t *testing.T) {
	const name = "$(exit 1) <!channel> @everyone [a](b)"
	m := compose("id", "n1", slices.Repeat([]events.Event{{Text: name + "\n~!x"}}, 1000), maxEvents)
	for _, active := range []string{"<!", "@e", "](", "\n~"} {
		if strings.Contains(m.Text, active) {
			t.Errorf("the text contains %q", active)
		}
	}
	if len(m.Events) != maxEvents || m.Omitted != 1000-maxEvents || len(m.Content) > maxContent {
		t.Errorf("%d events, %d omitted, %d bytes", len(m.Events), m.Omitted, len(m.Content))
	}
	file := t.TempDir() + "/out"
	err := target{Command: `{ cat; printf %s "$UNUM_ALERT"; } >` + file}.send(t.Context(), m)
	if got, _ := os.ReadFile(file); err != nil || !bytes.Contains(got, []byte(name)) || !bytes.Contains(got, []byte(`"cluster":"id"`)) {
		t.Errorf("the command got %q: %v", got, err)
	}
}
