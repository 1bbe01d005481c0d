package engine

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const (
	// maxFilterValues bounds the values of all filters in a request.
	maxFilterValues = 256
	// maxPattern bounds a regular expression, in bytes.
	maxPattern = 256
)

// criteria says for each filter how to test one of its values against an item.
type criteria[T any] map[string]func(item T, value string) bool

// parseFilters reads the parameter filters, whose values are lists, or sets in the form of objects.
func parseFilters(text string) (map[string][]string, error) {
	filters := map[string][]string{}
	if text == "" || json.Unmarshal([]byte(text), &filters) == nil {
		return filters, nil
	}
	var sets map[string]map[string]bool
	if json.Unmarshal([]byte(text), &sets) != nil {
		return nil, invalid("invalid filters: want a JSON object with a list of values for each filter")
	}
	for name, set := range sets {
		filters[name] = slices.Sorted(maps.Keys(set))
	}
	return filters, nil
}

// matcher returns a function that applies the filters. An item needs one value of each filter, but all values of label.
func (all criteria[T]) matcher(filters map[string][]string) (func(T) bool, error) {
	count := 0
	for name, values := range filters {
		if all[name] == nil {
			return nil, invalid("invalid filter %.100q: Unum has %s", name, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
		}
		if count += len(values); count > maxFilterValues {
			return nil, invalid("the filters have more than %d values", maxFilterValues)
		}
	}
	return func(item T) bool {
		for name, values := range filters {
			holds := func(value string) bool { return all[name](item, value) }
			if name == "label" && slices.ContainsFunc(values, func(value string) bool { return !holds(value) }) ||
				len(values) > 0 && !slices.ContainsFunc(values, holds) {
				return false
			}
		}
		return true
	}, nil
}

// hasLabel tests KEY or KEY=VALUE.
func hasLabel(labels map[string]string, filter string) bool {
	key, want, withValue := strings.Cut(filter, "=")
	value, ok := labels[key]
	return ok && (!withValue || value == want)
}

// patterns holds the compiled values of the filter name, which Docker takes for regular expressions.
type patterns map[string]*regexp.Regexp

func compilePatterns(values []string) (patterns, error) {
	all := patterns{}
	for _, value := range values[:min(len(values), maxFilterValues)] { // matcher refuses more
		// A counted repetition can make a short pattern take megabytes.
		if len(value) > maxPattern || strings.Contains(value, "{") {
			return nil, invalid("invalid name filter %.100q: want at most %d bytes, and no counted repetition", value, maxPattern)
		}
		pattern, err := regexp.Compile(value)
		if err != nil {
			return nil, invalid("invalid name filter %.100q: want a regular expression", value)
		}
		all[value] = pattern
	}
	return all, nil
}

// isImage reports whether a filter names an image, with or without its tag.
func isImage(image, filter string) bool {
	rest, ok := strings.CutPrefix(image, filter)
	return ok && (rest == "" || (rest[0] == ':' || rest[0] == '@') && !strings.Contains(rest, "/")) || image+":latest" == filter
}
