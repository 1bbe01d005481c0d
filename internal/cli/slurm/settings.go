package slurm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// setting is one KEY=VALUE of scontrol's create, update or delete.
type setting struct {
	key, value string
	sign       int // 1 after +=, and -1 after -=
}

// setters apply settings to an item. A name that ends in + also takes += and -=, and blanks separate the names of one key.
type setters map[string]func(setting) error

// parseSettings reads the words after the verb. As in Slurm, the first may have its value in the next word.
func parseSettings(words []string) (settings []setting, err error) {
	if len(words) > 1 && !strings.Contains(words[0]+words[1], "=") {
		words = append([]string{words[0] + "=" + words[1]}, words[2:]...)
	}
	for _, word := range words {
		key, value, ok := strings.Cut(api.Text(word), "=")
		s := setting{key: strings.TrimRight(key, "+-"), value: value}
		if s.sign = map[string]int{"+": 1, "-": -1}[key[len(s.key):]]; !ok || s.key == "" || s.sign == 0 && s.key != key {
			return nil, fmt.Errorf("%q: want KEY=VALUE", word)
		}
		settings = append(settings, s)
	}
	return settings, nil
}

// take removes the settings with one of the keys, and returns the last one's value.
func take(settings *[]setting, keys ...string) (value string, found bool) {
	*settings = slices.DeleteFunc(*settings, func(s setting) bool {
		match := s.sign == 0 && slices.Contains(keys, strings.ToLower(s.key))
		if match {
			value, found = s.value, true
		}
		return match
	})
	return value, found
}

// apply calls the setter of each setting. A key may be shortened, and is read in any case. All faults are reported together.
func (ss setters) apply(settings []setting) error {
	byName := map[string]string{}
	for names := range ss {
		for name := range strings.FieldsSeq(strings.TrimSuffix(names, "+")) {
			byName[name] = names
		}
	}
	known := slices.Sorted(maps.Keys(byName))
	var faults []error
	for _, s := range settings {
		name := keyword(s.key, known...)
		switch names := byName[name]; {
		case name == "":
			faults = append(faults, fmt.Errorf("unsupported setting %q; the settings are %s", s.key, strings.Join(known, ", ")))
		case s.sign != 0 && !strings.HasSuffix(names, "+"):
			faults = append(faults, fmt.Errorf("%s cannot be changed with += or -=", name))
		default:
			if err := ss[names](s); err != nil {
				faults = append(faults, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
	return errors.Join(faults...)
}

// list returns old with items added, removed or in its place.
func (s setting) list(old, items []string) []string {
	if s.sign == 0 {
		return items
	}
	rest := slices.DeleteFunc(slices.Clone(old), func(item string) bool { return slices.Contains(items, item) })
	if s.sign > 0 {
		return append(rest, items...)
	}
	return rest
}

// hosts applies a host list, or ALL. The result is never empty, because the daemon would take that for all nodes.
func (s setting) hosts(old []string) (hosts []string, all bool, err error) {
	if strings.EqualFold(s.value, "ALL") && s.sign >= 0 {
		return nil, true, nil
	}
	if hosts, err = slurmopt.ParseHosts(s.value); err != nil {
		return nil, false, err
	}
	for _, host := range hosts {
		if s.sign < 0 && !slices.Contains(old, host) {
			return nil, false, fmt.Errorf("%s is not among them", host)
		}
	}
	if hosts = s.list(old, hosts); len(hosts) == 0 {
		return nil, false, errors.New("at least one node must remain")
	}
	return hosts, false, nil
}

// duration reads a time limit, which is nil for none.
func (s setting) duration() (*durationpb.Duration, error) {
	if strings.EqualFold(s.value, "NONE") {
		return nil, nil
	}
	d, err := slurmopt.ParseDuration(s.value)
	if d == 0 {
		return nil, err
	}
	return durationpb.New(d), nil
}

func (s setting) time() (*timestamppb.Timestamp, error) {
	t, err := slurmopt.ParseTime(s.value, time.Now(), false)
	return timestamppb.New(t), err
}

// count reads a number, which is 0 for no limit.
func (s setting) count() (uint32, error) {
	if keyword(s.value, "UNLIMITED", "INFINITE") != "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(s.value, 10, 31)
	if err != nil {
		return 0, fmt.Errorf("%q: want a whole number", s.value)
	}
	return uint32(n), nil
}

func (s setting) yes() (bool, error) {
	switch keyword(s.value, "YES", "NO", "1", "0") {
	case "YES", "1":
		return true, nil
	case "NO", "0":
		return false, nil
	}
	return false, fmt.Errorf("%q: want YES or NO", s.value)
}
