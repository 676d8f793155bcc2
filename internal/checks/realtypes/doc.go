// Package realtypes tests that the types of widely used libraries pass through a cluster as docs/values.md says.
// It is a module of its own, so that these libraries are no dependencies of peercache.
//
// The tests confirm that pgx's pgtype, sql.Null, GORM's Model, oauth2.Token (including Extra),
// shopspring's decimal and Google's uuid arrive unchanged.
//
// These types can be cached, but may arrive changed:
//
//   - GORM's datatypes.JSONType[T] keeps only what JSON keeps, and the cache logs a warning.
//   - Inside a bson.D, M or A, types such as ObjectID must be listed with peercache.TypeOf.
//   - A Kubernetes Quantity arrives in canonical form.
//   - The T of a mo.Option[T] passes through gob or JSON. Some(nil) becomes None, with a warning.
//   - The ResultMetadata of an AWS SDK output arrives empty, with a warning.
//   - An ent entity keeps the edges that were loaded, but loses its database connection, so its
//     Query methods panic. Generated GraphQL resolvers call those methods for the other edges.
package realtypes
