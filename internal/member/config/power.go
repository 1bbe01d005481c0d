package config

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/sys/wol"
)

// Power holds the settings for unum power.
type Power struct {
	SuspendCommand string // empty: this node never sleeps
	Wake           string // lan, command or a MAC address
	WakeCommand    string
}

func commandKey(name, help string, field func(*Settings) *string) key {
	return key{name, "COMMAND", help, kindText,
		func(s *Settings) string { return *field(s) },
		func(s *Settings, v string) error {
			if strings.ContainsAny(v, "\x00\n") {
				return fmt.Errorf("%q is not one line of text", v)
			}
			*field(s) = strings.TrimSpace(v)
			return nil
		}}
}

func setWake(s *Settings, v string) error {
	if _, err := wol.ParseMAC(v); err != nil && v != "lan" && v != "command" {
		return fmt.Errorf("%q is not lan, command or the MAC address of a network card", v)
	}
	s.Power.Wake = v
	return nil
}
