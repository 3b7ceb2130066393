"""How times, ratios and tables are printed."""


def duration(micros: float) -> str:
    size, unit = (1e6, "s") if micros >= 1e6 else (1e3, "ms") if micros >= 1e3 else (1, "µs")
    decimals = 0 if micros >= 100 * size else 1 if micros >= size else 2
    return f"{micros / size:.{decimals}f} {unit}"


def factor(ratio: float) -> str:
    if ratio < 0.1:
        return f"1/{1 / ratio:,.0f}"

    decimals = 0 if ratio >= 10 else 1 if ratio >= 2 else 2
    return f"{ratio:,.{decimals}f}"


def table(head: list[str], rows: list[list[str]], text_columns: int = 1) -> str:
    first, *body = ("| " + " | ".join(row) + " |" for row in [head, *rows])
    rule = "|" + "---|" * text_columns + "---:|" * (len(head) - text_columns)
    return "\n".join([first, rule, *body])
