package shop

import (
	"context"
	"errors"

	"github.com/peercache/peercache"
)

// RunSale is a job, which runs as a program of its own: it has no node, port or loader. It lowers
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

func sale(ctx context.Context, db Database, cluster *peercache.Client, category string, cents int64) error {
	ids, err := db.CapPrices(ctx, category, cents)
	if err != nil {
		return err
	}
	keys := make([]string, len(ids))
	for i, id := range ids {
		keys[i] = peercache.KeyText(id)
	}
	return errors.Join(
		cluster.Remove(ctx, productsCache, keys...),
		cluster.RemovePrefix(ctx, listsCache, peercache.KeyPrefix(ListKey{Category: category}, 1)),
	)
}
