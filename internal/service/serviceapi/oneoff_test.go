package serviceapi

import (
	"bytes"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func TestOneOffArgv(t *testing.T) {
	words := func(text string) []string {
		if text == "" {
			return nil
		}
		return strings.Split(strings.ReplaceAll(text, "''", ""), " ")
	}
	for _, c := range []struct {
		serviceEntrypoint, entrypoint, command, want string
		arguments                                    int
		repeats                                      bool
	}{
		{"", "", "", "init serve", 0, true},
		{"", "", "migrate now", "migrate now", 2, false},
		{"", "", "serve", "serve", 1, true},
		{"init", "", "migrate", "init migrate", 0, false},
		{"''", "", "migrate", "migrate", 0, false},
		{"init", "sh -c", "ls", "sh -c ls", 0, false},
		{"", "sh", "", "sh", 0, false},
		{"", "''", "ls", "ls", 0, false},
		{"", "''", "", "", 0, false},
	} {
		service := byteWords(words("init serve"))
		argv, arguments := oneOffArgv(service, byteWords(words(c.serviceEntrypoint)), &api.ExecStart{Entrypoint: words(c.entrypoint), Argv: words(c.command)})
		if got := string(bytes.Join(argv, []byte(" "))); got != c.want || arguments != c.arguments || repeatsCommand(service, argv, arguments) != c.repeats {
			t.Errorf("%+v: %q, %d", c, got, arguments)
		}
	}
}

func TestOneOffNameIsALabel(t *testing.T) {
	for _, service := range []string{"a", strings.Repeat("a", 63), strings.Repeat("a-", 31) + "a"} {
		if name := oneOffName(service); !dnsLabel.MatchString(name) {
			t.Error(name)
		}
	}
}
