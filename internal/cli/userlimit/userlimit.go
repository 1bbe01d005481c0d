// Package userlimit reads and prints per-user limits for the command line.
package userlimit

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/config"
)

const unlimited = "unlimited"

// Change returns a limit, which may be nil, with changes such as "cpus=8 mem=32GiB gpu=none".
func Change(limit *api.Holding, changes string) (queuestate.Holding, error) {
	words := strings.FieldsFunc(changes, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(words) == 0 {
		return queuestate.Holding{}, errors.New("want amounts such as cpus=8 jobs=100")
	}
	if slices.Equal(words, []string{unlimited}) {
		return queuestate.Holding{}, nil
	}
	parts := strings.Fields(api.ToHolding(limit).String())
	seen := map[string]bool{}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		switch {
		case seen[name]:
			return queuestate.Holding{}, fmt.Errorf("%s is given twice", printable.String(name))
		case name == "job":
			return queuestate.Holding{}, errors.New(`"job": did you mean jobs?`)
		case value != "" && strings.Trim(value, "0") == "":
			return queuestate.Holding{}, fmt.Errorf("%q: a limit must be above 0; the amount none lifts it", word)
		}
		seen[name] = true
		parts = slices.DeleteFunc(parts, func(p string) bool { return strings.HasPrefix(p, name+"=") })
		if value != "none" {
			parts = append(parts, word)
		} else if _, err := config.ParseResources(name + "=1"); err != nil && name != "mem" { // a misspelt name
			return queuestate.Holding{}, err
		}
	}
	amount, err := config.ParseResources(strings.Join(parts, ","))
	out := queuestate.Holding{Amount: amount}
	if i := slices.IndexFunc(amount.Resources, func(r queuestate.Resource) bool { return r.Name == "jobs" }); i >= 0 {
		out.Jobs = amount.Resources[i].Count
		out.Amount.Resources = slices.Delete(amount.Resources, i, i+1)
	}
	return out, err
}

// source says which setting gives the limit.
func source(l *api.UserLimit) string {
	switch {
	case l.Revision != 0 && l.Uid != nil:
		return "own"
	case l.Revision != 0 || l.Error != "" || api.ToHolding(l.Limit).Limits():
		return "default"
	}
	return "none"
}

// Table prints limits and holdings for people.
func Table(w io.Writer, limits []*api.UserLimit) error {
	t := table.New(w)
	fmt.Fprintln(t, "USER\tLIMIT\tSOURCE\tHOLDS")
	for _, l := range limits {
		name, limit := "(default)", cmp.Or(api.ToHolding(l.Limit).String(), unlimited)
		if l.Uid != nil {
			name = cmp.Or(l.User, strconv.FormatUint(uint64(*l.Uid), 10))
		}
		if l.Error != "" {
			limit = "unusable"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", printable.String(name), printable.String(limit), source(l), printable.String(cmp.Or(api.ToHolding(l.Held).String(), "-")))
	}
	return t.Flush()
}

type holdingJSON struct {
	Jobs      uint32            `json:"jobs"`
	CPUs      float64           `json:"cpus"`
	Memory    int64             `json:"memory_bytes"`
	Resources map[string]uint32 `json:"resources,omitempty"`
}

func toJSON(h *api.Holding) *holdingJSON {
	if h == nil {
		return nil
	}
	return &holdingJSON{h.Jobs, float64(h.Amount.GetMilliCpus()) / float64(queuestate.CPU), h.Amount.GetMemoryBytes(), h.Amount.GetResources()}
}

// JSON returns limits and holdings in the form for encoding/json.
func JSON(limits []*api.UserLimit) any {
	type entry struct {
		User   string       `json:"user,omitempty"`
		UID    *uint32      `json:"uid,omitempty"`
		Source string       `json:"source"`
		Limit  *holdingJSON `json:"limit"`
		Held   *holdingJSON `json:"held,omitempty"`
		Error  string       `json:"error,omitempty"`
	}
	out := make([]entry, len(limits))
	for i, l := range limits {
		out[i] = entry{l.User, l.Uid, source(l), toJSON(l.Limit), toJSON(l.Held), l.Error}
	}
	return out
}
