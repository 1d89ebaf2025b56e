"""Expands the Go templates in the labels and annotations of alerting rules.

As in Prometheus, only invalid syntax and unknown names prevent a rule file from loading. Any other error becomes the
text of the expansion, except that a rule fails if all its expansions together are too expensive.

Differences from Prometheus:

- `js`, `call`, `toDuration`, methods and hexadecimal constants are not supported, and `$externalLabels` is empty.
- `printf` lacks `%[1]s`, `%#v`, `%c`, and `%x` and `%05s` of a string.
- `slice` of a string counts characters, and `index` of a string fails.
- `title` and `toUpper` differ for the apostrophe and the German sharp s.
- Integers can be compared with floats.
- An annotation that expands to nothing is omitted.
"""

from collections import ChainMap
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from runtime.pacing import CooperativeYielder
from services.telemetry.histogram import Histogram
from services.telemetry.promql import Sample
from services.telemetry.promql.literals import quote
from services.telemetry.rules.formatting import TEXT_CHARACTERS_MAX, Struct, Value, check_length, to_text
from services.telemetry.rules.template_costs import STEP_US, call_steps, size_steps
from services.telemetry.rules.template_functions import FUNCTIONS
from services.telemetry.rules.template_syntax import (
    PREDEFINED_VARIABLES,
    Call,
    Constant,
    Control,
    Include,
    Jump,
    Node,
    Operand,
    Pipeline,
    TemplateParser,
)

STEPS_MAX = 10_000
"""Maximum number of actions, iterations and function calls in one expansion."""
RULE_STEPS_MAX = 1_000_000
"""Maximum steps of all expansions in one evaluation of a rule. Large values and patterns count as several."""
DEPTH_MAX = 32
"""Maximum nesting of control structures and included templates during an expansion."""

_STATE_FUNCTIONS = ("and", "or", "query", "now", "externalURL", "pathPrefix")
_NAMES = frozenset((*FUNCTIONS, *_STATE_FUNCTIONS))


class TemplatesTooExpensive(Exception):
    """The expansions in one evaluation of a rule exceed RULE_STEPS_MAX."""


class Environment:
    """The inputs and the budget that all expansions in one evaluation of a rule share."""

    def __init__(self, query: Callable[[str], Awaitable[Sequence[Sample]]], time_ms: int, external_url: str) -> None:
        """Creates an environment. `query` runs an instant query at the evaluation time, and raises ValueError."""
        self._query = query
        self.time_ms = time_ms
        self.external_url = external_url
        self._results: dict[str, list[Struct]] = {}
        self._steps = 0
        self._yielder = CooperativeYielder()

    async def query(self, query: str) -> list[Struct]:
        """Returns the result of a query. All calls share one copy, which bounds what variables can hold."""
        if query not in self._results:
            self._results[query] = [*map(_to_struct, await self._query(query))]
            await self.charge(len(self._results[query]))
        return self._results[query]

    async def charge(self, steps: int) -> None:
        """Counts work, and yields to the event loop after each time slice. Raises TemplatesTooExpensive."""
        self._steps += steps
        if self._steps > RULE_STEPS_MAX:
            raise TemplatesTooExpensive(
                f"the templates of the rule take more than {RULE_STEPS_MAX} steps; simplify them or aggregate the query"
            )
        await self._yielder.record_work(steps * STEP_US)


class Template:
    """A parsed template for the labels or annotations of an alert."""

    def __init__(self, source: str) -> None:
        """Parses an alert template. Raises ValueError if it is malformed or uses an unknown name."""
        if len(source) > TEXT_CHARACTERS_MAX:
            raise ValueError(f"the template is longer than {TEXT_CHARACTERS_MAX} characters")
        self.source = source
        parser = TemplateParser(source, _NAMES)
        self._nodes = parser.parse()
        self._definitions = parser.definitions

    async def expand(self, sample: Sample, environment: Environment) -> str:
        """Returns the text for one element of a rule's result. Raises TemplatesTooExpensive."""
        labels, value = _to_struct(sample).fields.values()
        data = Struct({"Labels": labels, "ExternalLabels": {}, "ExternalURL": environment.external_url, "Value": value})
        variables = {name: data.fields[field] for name, field in PREDEFINED_VARIABLES.items()}
        expansion = _Expansion(self._definitions, environment)
        try:
            await expansion.run(self._nodes, ChainMap({**variables, "$": data, ".": data}), 0)
        except ValueError as error:
            return f"<error expanding template: {error}>"
        return expansion.text


class _Expansion:
    """One execution of a template. The dot is the variable `.`. All methods raise ValueError."""

    def __init__(self, definitions: Mapping[str, list[Node]], environment: Environment) -> None:
        self._definitions = definitions
        self._environment = environment
        self._steps = 0
        self.text = ""

    async def run(self, nodes: Sequence[Node], scope: ChainMap[str, Value], depth: int) -> Jump | None:
        """Appends the output of nodes to `text`. Returns the `break` or `continue` that ended them early, if any."""
        if depth > DEPTH_MAX:
            raise ValueError(f"templates are nested more than {DEPTH_MAX} levels deep")
        await self._count_step()
        for node in nodes:
            if isinstance(node, Jump):
                return node
            if isinstance(node, Control):
                jump = await self._run_control(node, scope.new_child(), depth + 1)
                if jump:
                    return jump
            elif isinstance(node, Include):
                if node.name not in self._definitions:
                    raise ValueError(f"the template {quote(node.name[:64])} is not defined")
                data = None if node.pipeline is None else await self._evaluate(node.pipeline, scope)
                await self.run(self._definitions[node.name], ChainMap({"$": data, ".": data}), depth + 1)
            else:
                value = await self._evaluate(node, scope)
                is_assignment = isinstance(node, Pipeline) and node.variables
                if not is_assignment:
                    await self._environment.charge(size_steps(value))
                    self.text = check_length(self.text + to_text(value))
        return None

    async def _run_control(self, node: Control, scope: ChainMap[str, Value], depth: int) -> Jump | None:
        value = await self._evaluate(node.pipeline, scope)
        if not value:
            return await self.run(node.otherwise, scope, depth)
        if node.keyword == "if":
            return await self.run(node.body, scope.new_child(), depth)
        if node.keyword == "with":
            return await self.run(node.body, scope.new_child({".": value}), depth)
        sorting_steps = len(value) if isinstance(value, Mapping) else 0
        await self._environment.charge(sorting_steps)
        for key, element in _elements(value):
            # The last variable gets the element. If there are two, the first gets the key.
            for name, item in zip(reversed(node.pipeline.variables), (element, key), strict=False):
                _assign(scope, name, item)
            jump = await self.run(node.body, scope.new_child({".": element}), depth)
            if jump == Jump("break"):
                break
        return None

    async def _count_step(self) -> None:
        self._steps += 1
        if self._steps > STEPS_MAX:
            raise ValueError(f"the expansion takes more than {STEPS_MAX} steps")
        await self._environment.charge(1)

    async def _evaluate(self, node: Operand | Pipeline, scope: ChainMap[str, Value]) -> Value:
        if isinstance(node, Constant):
            return node.value
        await self._count_step()
        if isinstance(node, Call):
            return await self._call(node, scope)
        if isinstance(node, Pipeline):
            value = await self._evaluate(node.value, scope)
            for name in node.variables:
                # A declaration sees only the innermost scope, so it shadows an outer variable.
                target_scope = ChainMap(scope.maps[0]) if node.declares else scope
                _assign(target_scope, name, value)
            return value
        value = scope.get(node.start) if isinstance(node.start, str) else await self._evaluate(node.start, scope)
        for field in node.fields:
            if isinstance(value, Mapping):
                value = value.get(field, "")
            elif isinstance(value, Struct) and field in value.fields:
                value = value.fields[field]
            else:
                raise ValueError(f"the value has no field {field[:64]}")
        return value

    async def _call(self, node: Call, scope: ChainMap[str, Value]) -> Value:
        name = node.function
        arguments = list[Value]()
        for argument in node.arguments:
            value = await self._evaluate(argument, scope)
            arguments.append(value)
            is_short_circuit = (name == "and" and not value) or (name == "or" and value)
            if is_short_circuit:
                break
        match name, arguments:
            case "and" | "or", [*_, last]:
                return last
            case "query", [str() as query]:
                return await self._environment.query(query)
            case "now", []:
                return self._environment.time_ms / 1000
            case "externalURL", []:
                return self._environment.external_url
            case "pathPrefix", []:
                return ""
        for steps in call_steps(name, arguments):
            await self._environment.charge(steps)
        try:
            result = FUNCTIONS[name](*arguments)
        except (TypeError, KeyError):
            raise ValueError(f"wrong number or type of arguments for {name}") from None
        if isinstance(result, str):
            check_length(result)
            await self._environment.charge(size_steps(result))
        return result


def sample_value(sample: Sample) -> float:
    """Returns the value of an alert, which is the number of observations if its sample is a histogram."""
    return sample.value.count if isinstance(sample.value, Histogram) else sample.value


def _to_struct(sample: Sample) -> Struct:
    return Struct({"Labels": dict(sample.labels), "Value": sample_value(sample)})


def _assign(scope: ChainMap[str, Value], name: str, value: Value) -> None:
    """Sets a variable in the innermost scope that has it, or else in the current one."""
    for variables in scope.maps:
        if name in variables:
            variables[name] = value
            return
    scope[name] = value


def _elements(value: Value) -> Iterable[tuple[Value, Value]]:
    if isinstance(value, Mapping):
        return [(key, value[key]) for key in sorted(value)]
    if isinstance(value, list):
        return enumerate(value)
    if type(value) is int:
        return enumerate(range(value))
    raise ValueError(f"range cannot iterate over {quote(to_text(value)[:64])}")
