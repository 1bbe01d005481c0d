package config

import (
	"fmt"
	"path/filepath"
	"strings"
)

// setMailCommand refuses shell syntax, which would silently become arguments.
func setMailCommand(s *Settings, v string) error {
	words := strings.Fields(v)
	if len(words) > 0 && !filepath.IsAbs(words[0]) || strings.ContainsAny(v, "\x00\n'\"`$|<>;&\\") {
		return fmt.Errorf("%q is not an absolute path followed by plain words; no shell reads it, so put anything else into a script", v)
	}
	s.MailCommand = strings.Join(words, " ")
	return nil
}
