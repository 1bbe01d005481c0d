package attrs

import (
	"fmt"
	"strings"
)

// ByPath decodes a whole list.
func ByPath(list []byte) (map[string]Entry, error) {
	all := map[string]Entry{}
	for line := range strings.Lines(string(list)) {
		e, err := parse(line)
		if err != nil {
			return nil, fmt.Errorf("the image's list of attributes is damaged: %w", err)
		}
		all[e.Path] = e
	}
	return all, nil
}
