"""The form in which every table is kept in benchmarks.json, and how it is printed."""

# What was measured of one contestant, by name. It is empty if the contestant never got the lock.
Figures = dict[str, float]
# The figures of each contestant.
Column = dict[str, Figures]
# Each column, by what it measures.
Table = dict[str, Column]


def print_table(table: Table) -> None:
    for title, column in table.items():
        fields = list(dict.fromkeys(field for figures in column.values() for field in figures))
        rows = [[title, *fields]]
        rows += [[name, *(number(figures.get(field)) for field in fields)] for name, figures in column.items()]
        name_width, *widths = (max(map(len, cells)) for cells in zip(*rows, strict=True))

        for name, *cells in rows:
            print(name.ljust(name_width), *map(str.rjust, cells, widths, strict=True), sep="  ")
        print(flush=True)


def number(figure: float | None) -> str:
    return "-" if figure is None else f"{figure:,}"
