package shop

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// queryTime is how long each read of a memoryDatabase takes. In a synctest bubble, that is no real time.
const queryTime = 10 * time.Millisecond

// lateCommit is how long after its return a canceled transaction is committed.
const lateCommit = time.Second

// A memoryDatabase is a Database for tests. It runs one transaction at a time, on a copy of its tables.
type memoryDatabase struct {
	commitErr error // is returned by each transaction, after it was committed

	mu                   sync.Mutex // guards the fields below, and the tables of transactions
	committed            *tables
	reads, running, peak int // of loaders: all, those that run now, and the most at once
}

type tables struct {
	products map[int64]Product
	orders   []Order
}

func newMemoryDatabase(products ...Product) *memoryDatabase {
	db := &memoryDatabase{committed: &tables{products: make(map[int64]Product)}}
	for _, p := range products {
		db.committed.products[p.ID] = p
	}
	return db
}

// use calls f with the tables that ctx sees.
func (db *memoryDatabase) use(ctx context.Context, f func(*tables)) {
	db.mu.Lock()
	defer db.mu.Unlock()
	own, _ := ctx.Value(transactionKey{}).(*tables)
	f(cmp.Or(own, db.committed))
}

// read is use for loaders. It takes queryTime, and is counted.
func (db *memoryDatabase) read(ctx context.Context, f func(*tables)) {
	db.use(ctx, func(t *tables) {
		db.reads++
		db.running++
		db.peak = max(db.peak, db.running)
		f(t)
	})
	time.Sleep(queryTime)
	db.use(ctx, func(*tables) { db.running-- })
}

func (db *memoryDatabase) counts() (reads, peak int) {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.reads, db.peak
}

func (db *memoryDatabase) Products(ctx context.Context, ids []int64) (byID map[int64]Product, _ error) {
	db.read(ctx, func(t *tables) { byID = maps.Clone(t.products) })
	maps.DeleteFunc(byID, func(id int64, _ Product) bool { return !slices.Contains(ids, id) })
	return byID, nil
}

func (db *memoryDatabase) List(ctx context.Context, key ListKey) (ids []int64, _ error) {
	var all []Product
	db.read(ctx, func(t *tables) { all = slices.Collect(maps.Values(t.products)) })
	all = slices.DeleteFunc(all, func(p Product) bool { return p.Category != key.Category || p.Stock == 0 })
	slices.SortFunc(all, func(a, b Product) int { return cmp.Or(cmp.Compare(a.Cents, b.Cents), cmp.Compare(a.ID, b.ID)) })
	for i, p := range all {
		if i/pageSize == key.Page {
			ids = append(ids, p.ID)
		}
	}
	return ids, nil
}

func (db *memoryDatabase) Order(ctx context.Context, id int64) (o Order, err error) {
	err = pgx.ErrNoRows
	db.read(ctx, func(t *tables) {
		if id >= 1 && id <= int64(len(t.orders)) {
			o, err = t.orders[id-1], nil
		}
	})
	return o, err
}

func (db *memoryDatabase) Categories(ctx context.Context) (categories []string, _ error) {
	db.use(ctx, func(t *tables) {
		for _, p := range t.products {
			categories = append(categories, p.Category)
		}
	})
	slices.Sort(categories)
	return slices.Compact(categories), nil
}

func (db *memoryDatabase) CapPrices(ctx context.Context, category string, cents int64) (ids []int64, _ error) {
	db.use(ctx, func(t *tables) {
		for id, p := range t.products {
			if p.Category == category && p.Cents >= cents {
				p.Cents = cents
				t.products[id], ids = p, append(ids, id)
			}
		}
	})
	if ctx.Value(transactionKey{}) == nil { // the statement is its own transaction
		if err := cmp.Or(ctx.Err(), db.commitErr); err != nil {
			return nil, err
		}
	}
	return ids, nil
}

func (db *memoryDatabase) InTransaction(ctx context.Context, f func(context.Context) error) error {
	var own tables
	db.use(ctx, func(t *tables) { own = tables{maps.Clone(t.products), slices.Clone(t.orders)} })
	if err := f(context.WithValue(ctx, transactionKey{}, &own)); err != nil {
		return err
	}
	commit := func() { db.use(ctx, func(t *tables) { *t = own }) }
	if ctx.Err() != nil { // as if it had ended during the COMMIT: the driver returns, and the server goes on
		time.AfterFunc(lateCommit, commit)
		return ctx.Err()
	}
	commit()
	return db.commitErr
}

func (db *memoryDatabase) TakeFromStock(ctx context.Context, product int64, quantity int) (p Product, err error) {
	db.use(ctx, func(t *tables) {
		if p = t.products[product]; p.Stock < quantity {
			p, err = Product{}, ErrNoStock
			return
		}
		p.Stock -= quantity
		t.products[product] = p
	})
	return p, err
}

func (db *memoryDatabase) AddOrder(ctx context.Context, o Order) (Order, error) {
	db.use(ctx, func(t *tables) {
		o.ID = int64(len(t.orders) + 1)
		t.orders = append(t.orders, o)
	})
	return o, nil
}
