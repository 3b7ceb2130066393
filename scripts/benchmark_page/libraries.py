"""The sections that compare client libraries."""

from collections.abc import Callable

from .results import Column, Results, ratio, time_cell
from .wording import duration, factor, listed, paragraph, relative, span, table

LANGUAGES = {"python": "Python", "node": "Node.js", "java": "Java", "go": "Go", "rust": "Rust", "php": "PHP"}
LABELS = {
    "redislock-jedis": "redislock on Jedis",
    "RLock": "Redisson `RLock`",
    "RFairLock": "Redisson `RFairLock`",
    "spring-polling": "Spring, polling",
    "spring-pubsub": "Spring, pub/sub",
}
REDLOCK_LABELS = {
    "redislock-redlock": "**Rust: `redislock-redlock`**",
    "redislock": "**Rust: `redislock-client`**",
    "rslock": "Rust: rslock",
    "redis-semaphore": "Node.js: redis-semaphore",
    "node-redlock": "Node.js: node-redlock",
}
REDLOCK_COLUMNS = {
    "free": "uncontended",
    "many tasks": "uncontended, 64 tasks",
    "200": "hand-off, 200 waiters",
    "free, one killed": "uncontended, one node is dead",
    "free, one hangs": "uncontended, one node hangs",
}


def is_ours(name: str) -> bool:
    return name.startswith("redislock")


def label(language: str, name: str) -> str:
    """The head of a row. Ours are bold, since each begins the rows of its language."""
    text = f"{language}: {LABELS.get(name, name)}"
    return f"**{text}**" if is_ours(name) else text


def of_ours(columns: dict[str, Column], field: str) -> list[float]:
    return [each[field] for column in columns.values() for name, each in column.items() if is_ours(name)]


def of_rivals(columns: dict[str, Column], field: str) -> list[float]:
    return [each[field] for column in columns.values() for name, each in column.items() if each and not is_ours(name)]


def against_best_rival(columns: dict[str, Column], field: str, best: Callable[..., float]) -> dict[str, float]:
    """For each language, the figure of redislock divided by the best one of another library."""
    return {
        language: column["redislock"][field] / best(of_rivals({language: column}, field))
        for language, column in columns.items()
    }


def places(is_true_in: dict[str, bool]) -> str:
    """In which languages something holds."""
    languages = [language for language, is_true in is_true_in.items() if is_true]

    if len(languages) == len(is_true_in):
        return "in every language"
    return f"in {listed(languages)}" if languages else "in no language"


def contended(results: Results) -> list[str]:
    columns = {title: results[f"{language}-contended"]["contended"] for language, title in LANGUAGES.items()}
    rates = against_best_rival(columns, "grants a second", max)
    costs = against_best_rival(columns, "server", min)

    finding = paragraph(
        f"The longest wait was {span(of_ours(columns, 'longest wait'))} with redislock,",
        f"and {span(of_rivals(columns, 'longest wait'))} with the other libraries.",
        f"redislock made {span(rates.values(), factor)} times as many grants a second as the best other library of the",
        "same language.",
        f"Another library cost the server less for a grant {places({name: cost > 1 for name, cost in costs.items()})}.",
    )

    head = ["library", "longest wait", "grants a second", "server's processor time for a grant", "connections"]
    rows = [
        [
            label(language, name),
            duration(figures["longest wait"]),
            f"{figures['grants a second']:,}",
            duration(figures["server"]),
            f"{figures['connections']:,}",
        ]
        for language, column in columns.items()
        for name, figures in column.items()
    ]

    return [finding, table(head, rows)]


def uncontended(results: Results) -> list[str]:
    columns = {title: results[language]["free"] for language, title in LANGUAGES.items()}
    ratios = against_best_rival(columns, "typical", min)
    many = relative(ratio(results["rust"]["many tasks"], "redislock", "rslock"), "time")
    distant = results["distant"]["free"]

    finding = paragraph(
        f"Another library is faster than redislock {places({name: each > 1 for name, each in ratios.items()})}.",
        f"redislock takes {span(ratios.values(), factor)} times as long as the fastest other library of the same",
        "language.",
    )

    rows = [[label(language, name), time_cell(column, name)] for language, column in columns.items() for name in column]

    short, long, job = (factor(ratio(column, "redislock", "Laravel")) for column in results["laravel"].values())
    details = paragraph(
        "A network adds two round trips to each row.",
        f"With a simulated round trip of 2 ms, redislock takes {duration(distant['redislock']['typical'])} in Python,",
        f"and redis-py {duration(distant['redis-py']['typical'])}.",
        f"When 64 Rust tasks on one thread each use a key of their own, redislock needs {many} rslock.",
    )
    laravel = paragraph(
        "In a whole Laravel application, redislock also dispatches events.",
        f"There it takes {short} times as long as Laravel's own lock for a lease of 10 s.",
        f"A lease of 60 s needs a third round trip, and takes {long} times as long.",
        f"A unique job needs a fourth, and takes {job} times as long.",
    )

    return [finding, table(["library", "time to acquire and release"], rows), details, laravel]


def python_clients(results: Results) -> list[str]:
    rows = [
        [client, time_cell(column, "redis-py"), time_cell(column, "redislock")]
        for client, column in results["python-clients"].items()
    ]

    return [table(["client", "redis-py's lock", "redislock"], rows)]


def hand_offs(results: Results) -> list[str]:
    columns = {
        language: column
        for language in LANGUAGES
        if language != "php"
        for column in results[f"{language}-hand-offs"].values()
    }

    def percent(part: float) -> str:
        return f"{part * 100:.0f} %"

    return [
        paragraph(
            "Through the client libraries, with 100 waiting clients (20 in Java) and a simulated round trip of 2 ms,",
            f"a hand-off takes {span(of_ours(columns, 'typical'))} with redislock,",
            f"and {span(of_rivals(columns, 'typical'))} with the other libraries.",
            f"On average, the new holder has overtaken {span(of_ours(columns, 'passed over'), percent)} of the waiters",
            f"with redislock, and {span(of_rivals(columns, 'passed over'), percent)} with the others.",
        )
    ]


def redlock(results: Results) -> list[str]:
    columns = results["redlock"]

    def against_rslock(name: str, title: str) -> str:
        return relative(ratio(columns[title], name, "rslock"), "time")

    def with_hung_node(name: str) -> str:
        figures = columns["free, one hangs"][name]
        return f"takes {duration(figures['typical'])}" if figures else "never gets the lock"

    finding = paragraph(
        "For an uncontended lock, the thin coordinator `redislock-redlock` needs",
        f"{against_rslock('redislock-redlock', 'free')} rslock with one task,",
        f"and {against_rslock('redislock-redlock', 'many tasks')} rslock with 64 tasks.",
        f"The full client, `redislock-client`, needs {against_rslock('redislock', 'free')} rslock with one task,",
        f"and {against_rslock('redislock', 'many tasks')} rslock with 64.",
        f"When one node hangs, the coordinator {with_hung_node('redislock-redlock')},",
        f"the client {with_hung_node('redislock')}, and rslock {with_hung_node('rslock')}.",
    )

    rows = [
        [text, *(time_cell(columns[title], name) for title in REDLOCK_COLUMNS)] for name, text in REDLOCK_LABELS.items()
    ]

    return [finding, table(["library", *REDLOCK_COLUMNS.values()], rows)]


def other_servers(results: Results) -> list[str]:
    postgres, etcd = results["postgres"], results["etcd"]

    def against(columns: dict[str, Column], rival: str, title: str) -> str:
        return relative(ratio(columns[title], "redislock", rival), "time")

    finding = paragraph(
        f"For an uncontended lock, redislock needs {against(postgres, 'PostgreSQL', 'free')} PostgreSQL,",
        f"and {against(etcd, 'etcd', 'free')} etcd.",
        f"For a hand-off among 100 waiters, it needs {against(postgres, 'PostgreSQL', '100')} PostgreSQL,",
        f"and {against(etcd, 'etcd', '100')} etcd.",
    )

    heads = {"free": "uncontended", "1": "hand-off, 1 waiter", "100": "hand-off, 100 waiters"}
    rows = [
        [text, *(time_cell(columns.get(title, {}), name) for title in heads)]
        for text, columns, name in [
            ("**redislock, without AOF**", postgres, "redislock"),
            ("PostgreSQL, advisory lock", postgres, "PostgreSQL"),
            ("**redislock, `appendfsync always`**", etcd, "redislock"),
            ("etcd", etcd, "etcd"),
        ]
    ]

    return [finding, table(["lock", *heads.values()], rows)]
