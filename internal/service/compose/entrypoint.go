package compose

import (
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/base/errs"
)

// SplitEntrypoint splits text into words as the key entrypoint does. One empty word means no entry point.
func SplitEntrypoint(text string) ([]string, error) {
	var words types.ShellCommand
	if err := words.DecodeMapstructure(text); err != nil {
		return nil, errs.E(errs.Invalid, "", "", "invalid entry point %.100q: %w", text, err)
	}
	if len(words) == 0 {
		return []string{""}, nil
	}
	return words, nil
}
