// Package datapolicy decides where the files of a volume may go.
//
// A volume requires labels, and administrators endorse the labels of subjects. What a machine or a site says of itself is never read.
// Every member but a client has the metadata and the small files of every volume, so each of them must meet every requirement. Jobs, their
// checkpoints and their output thus need no rule of their own within a cluster.
package datapolicy

import (
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxLabels bounds the bytes of a list of labels.
const maxLabels = 500

var labelPattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._/-]*=[a-z0-9][a-z0-9._-]*$`)

// ParseLabels returns the one spelling of a list: in lower case, sorted, and separated by commas.
func ParseLabels(text string) (string, error) {
	list := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	slices.Sort(list)
	list = slices.Compact(list)
	if text = strings.Join(list, ","); len(text) > maxLabels {
		return "", errs.E(errs.TooLarge, "", "", "the labels have %d bytes; the limit is %d", len(text), maxLabels)
	}
	for i, label := range list {
		if !labelPattern.MatchString(label) {
			return "", errs.E(errs.Invalid, "", "", "%q is not a label: want KEY=VALUE of ASCII letters, digits and ._-, as in country=de", label)
		}
		if key, _, _ := strings.Cut(label, "="); i > 0 && strings.HasPrefix(list[i-1], key+"=") {
			return "", errs.E(errs.Invalid, "", "", "the label %s has two values", key)
		}
	}
	return text, nil
}

// lacking returns the required labels that are not among the endorsed ones.
func lacking(required, endorsed string) string {
	has := strings.Split(endorsed, ",")
	return strings.Join(slices.DeleteFunc(strings.Split(required, ","), func(label string) bool { return slices.Contains(has, label) }), ",")
}

// Merge adds labels to a list, and replaces those with the same keys.
func Merge(list, more string) string {
	kept := slices.DeleteFunc(strings.Split(list, ","), func(label string) bool {
		key, _, _ := strings.Cut(label, "=")
		return key == "" || strings.Contains(","+more, ","+key+"=")
	})
	return strings.Join(append(kept, more), ",")
}
