"""All protocols by name. A protocol is a function whose docstring says what it does and what must hold."""

import appends
import claims
import databases
import exclusion
import mapped_rows
import references
import replacements
import trees
from rounds import Protocol

PROTOCOLS: dict[str, Protocol] = {
    protocol.__name__.replace("_", "-"): protocol
    for module in (claims, exclusion, replacements, appends, mapped_rows, trees, references, databases)
    for protocol in module.PROTOCOLS
}
