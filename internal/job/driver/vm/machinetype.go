package vm

import (
	"context"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver"
)

// usualType is the machine type of every guest whose QEMU still has it. QEMU deletes a type after six years.
const usualType = "pc-i440fx-7.2"

var versionedType = regexp.MustCompile(`(?m)^pc-i440fx-(\d+)\.(\d+)\b`)

// machineTypes returns the types of this node's QEMU from usualType on, the oldest first, or nil if it cannot tell.
func machineTypes() []string {
	ctx, cancel := context.WithTimeout(context.Background(), driver.StartTimeout)
	defer cancel()
	for _, dir := range filepath.SplitList(searchPath) {
		if help, err := exec.CommandContext(ctx, filepath.Join(dir, Program), "-machine", "help").Output(); err == nil {
			return parseTypes(string(help))
		}
	}
	return nil
}

func parseTypes(help string) []string {
	version := func(name string) (v []int) {
		for _, digits := range versionedType.FindStringSubmatch(name)[1:] {
			n, _ := strconv.Atoi(digits) // an overflow gives the largest
			v = append(v, n)
		}
		return v
	}
	compare := func(a, b string) int { return slices.Compare(version(a), version(b)) }
	types := slices.DeleteFunc(versionedType.FindAllString(help, -1), func(t string) bool { return compare(t, usualType) < 0 })
	slices.SortFunc(types, compare)
	return types
}

// chooseType gives a booting guest the oldest type, which most other nodes have too. A running guest must keep its own.
func (b *boot) chooseType(types []string, running bool) error {
	if b.Type == "" {
		b.Type = usualType
	}
	switch {
	case len(types) == 0: // QEMU will say what is wrong
	case !running:
		b.Type = types[0]
	case !slices.Contains(types, b.Type):
		return errs.E(errs.NotSupported, "", "", "the QEMU there lacks the guest's machine type %s, so the guest can get there only by a stop and a start", quote(b.Type))
	}
	return nil
}
