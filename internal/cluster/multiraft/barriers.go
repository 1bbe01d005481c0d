package multiraft

import "context"

// ReadIndexes passes a read barrier in each of the groups at once, and returns for each what Group.ReadIndex would.
// It returns when every barrier has passed or failed, so a group without a majority delays it until ctx ends.
func (h *Host) ReadIndexes(ctx context.Context, groups []*Group) []error {
	return barriers(ctx, groups, false)
}

// Confirms is to Group.Confirm what ReadIndexes is to Group.ReadIndex: it waits for no disk.
func (h *Host) Confirms(ctx context.Context, groups []*Group) []error {
	return barriers(ctx, groups, true)
}

func barriers(ctx context.Context, groups []*Group, only bool) []error {
	readers, failures := make([]*reader, len(groups)), make([]error, len(groups))
	for i, g := range groups {
		readers[i], failures[i] = g.reader(ctx, only)
	}
	for i, r := range readers {
		if r != nil {
			_, failures[i] = groups[i].await(r)
		}
	}
	return failures
}
