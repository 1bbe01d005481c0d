package app

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func TestDifferencesAreNamedOnce(t *testing.T) {
	for service, want := range map[string]string{
		"image: db, environment: [OTHER], volumes: ['/srv:/var/lib/db:ro']": "",

		"image: plain, ports: ['80:80']":       "open on every node",
		"image: plain, volumes: ['/srv:/srv']": "is filled from the image",
		"image: db, environment: [MODE]":       "MODE keeps the image's value",
		"image: db, volumes: [/var]":           "/var/lib/db stays in the mount /var,",
		"image: php":                           "/run/php is ignored, so its files are lost",
		"image: php, read_only: true":          "/run/php is ignored, so it is read-only",
	} {
		node, text := &dyingNode{services: map[string]*api.Service{}}, "services: {a: {"+service+"}}"
		if got := planText(t, node, text, false).Remarks; len(got) != min(len(want), 1) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("%s: %q, want %q", service, got, want)
		}
		if got := planText(t, node, text, false).Remarks; len(got) > 0 {
			t.Errorf("%s, again: %q", service, got)
		}
	}
}
