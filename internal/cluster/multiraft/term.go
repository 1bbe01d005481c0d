package multiraft

import "context"

// Lead waits until this replica leads, and calls f with a context that ends with that term. It fails if ctx ends or
// the group stops first.
func (g *Group) Lead(ctx context.Context, f func(context.Context)) error {
	var term uint64
	if err := g.wait(ctx, "lead", func(st Status) bool { term = st.Term; return st.Role == Leader }); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		cancel(g.wait(ctx, "lead", func(st Status) bool { return st.Role != Leader || st.Term != term }))
	}()
	f(ctx)
	return nil
}
