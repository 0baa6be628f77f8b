"""Return the rows of a query as Arrow record batches, and write them to Parquet files.

Terms:

* A *page* is a group of stored rows that a query reads at once. A *batch* is a `pyarrow.RecordBatch`.
* The *codec* of a table decodes a stored value to a *record*, an instance of the table's class.
* The *shape* of a field is its Arrow type, with a function that converts its Python values. A field without a shape,
  such as a union, becomes a string column.

For example, `users.select().arrow(snapshot)` returns an `ArrowRows` (`rows`). `columns` derives its schema from the
class, with one shape for each field (`shapes`). When a library reads the stream, `batches` fetches pages. `json_pages`
lets pyarrow parse a page directly if that gives the same result as the codec. Otherwise the codec decodes the page, and
`columns` converts the records. `parquet` writes such batches for an export.

Only `rows` can be imported without pyarrow, so the other modules are imported on first use.
"""
