package shop

import (
	"context"
	"errors"
	"log/slog"

	"github.com/peercache/peercache"
)

// RunSale is a job, which runs as a program of its own: it has no node and no port. It lowers
// the prices in a category to a maximum. When it returns nil, all processes serve the new prices.
// After an error it can be run again.
//
// urls are those of any nodes of the shop, and opts are their [NodeOptions].
func RunSale(ctx context.Context, db Database, urls []string, opts *peercache.NodeOptions, category string, cents int64) error {
	cluster, err := peercache.Dial(ctx, urls, opts) // first, so that a wrong URL or secret changes nothing
	if err != nil {
		return err
	}
	defer func() { _ = cluster.Close() }()
	return sale(ctx, db, cluster, category, cents)
}

// sale uses the service's own caches, so it cannot misspell a name or a key. With a client they store
// nothing, and send their removals to the cluster.
func sale(ctx context.Context, db Database, cluster *peercache.Client, category string, cents int64) error {
	s := newShop(db, nil, cluster, slog.Default())
	// A job that is told to stop must not cancel the commit, or it could land after the removals.
	writing, cancelWrite := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancelWrite()
	var ids []int64 // a transaction gives them to the job even if the answer to the commit is lost
	err := db.InTransaction(writing, func(ctx context.Context) (err error) {
		ids, err = db.CapPrices(ctx, category, cents)
		return err
	})
	// Remove also after an error, and with a new timeout: unlike a node, a client gives up when its context ends.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	return errors.Join(
		err,
		s.products.Remove(ctx, ids...),
		s.lists.RemovePrefix(ctx, s.lists.Prefix(ListKey{Category: category}, 1)),
	)
}
