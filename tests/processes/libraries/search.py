"""Runs the libraries that need JSON and search against a store. Prints a line for each."""

import operator
import sys
from typing import Annotated, TypedDict

from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisConfig, RedisVectorStore
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from redis_om import Field, JsonModel, Migrator
from redisvl.index import SearchIndex
from redisvl.query import FilterQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Num, Tag

import redis

URL = f"redis://{sys.argv[-1]}"
STEPS = int(sys.argv[1])


class Letters(Embeddings):
    """Counts some letters, so that similar words are near."""

    def embed_query(self, text: str) -> list[float]:
        return [text.count(letter) + 0.01 for letter in "aeio"]

    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [self.embed_query(text) for text in texts]


class State(TypedDict):
    steps: Annotated[list[int], operator.add]


def graph_resumes() -> None:
    """A graph stops before each step, and a new client resumes it from its checkpoint."""
    builder = StateGraph(State)
    builder.add_node("step", lambda state: {"steps": [interrupt(len(state["steps"]))]})
    builder.add_edge(START, "step")
    builder.add_conditional_edges("step", lambda state: END if len(state["steps"]) == STEPS else "step")
    config = {"configurable": {"thread_id": "a thread: 1"}}
    for step in range(-1, STEPS):
        with RedisSaver.from_conn_string(URL) as saver:
            saver.setup()
            graph = builder.compile(checkpointer=saver)
            state = graph.invoke(Command(resume=step + 100) if step >= 0 else {"steps": []}, config)
            assert state["steps"] == list(range(100, 101 + step)), state
            assert len(list(saver.list(config))) == step + 3
    with RedisSaver.from_conn_string(URL) as saver:
        saver.delete_thread("a thread: 1")
        assert saver.get_tuple(config) is None


def graph_store() -> None:
    with RedisStore.from_conn_string(URL, index={"dims": 4, "embed": Letters(), "fields": ["text"]}) as store:
        store.setup()
        for key, text in [("1", "banana"), ("2", "cheese"), ("3", "kiwi")]:
            store.put(("users", "ada-1"), key, {"text": text})
        store.put(("users", "bob"), "1", {"text": "beetle"})
        assert store.get(("users", "ada-1"), "2").value == {"text": "cheese"}
        assert [item.key for item in store.search(("users", "ada-1"), query="eee", limit=1)] == ["2"]
        assert len(store.search(("users",))) == 4
        assert store.list_namespaces() == [("users", "ada-1"), ("users", "bob")]
        store.delete(("users", "bob"), "1")
        assert store.get(("users", "bob"), "1") is None


def object_mapper() -> None:
    class Person(JsonModel, index=True):
        name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        story: str = Field(index=True, full_text_search=True)

        class Meta:
            database = redis.Redis.from_url(URL, decode_responses=True)

    Migrator().run()
    for age, name in enumerate(["Ada L.", "Bob", "Cy"]):
        Person(name=name, age=30 + age, story=f"{name} likes running").save()
    found = Person.find((Person.age > 30) | (Person.name == "Ada L.")).sort_by("-age").all()
    assert [person.age for person in found] == [32, 31, 30]
    assert Person.find((Person.story % "run") & ~(Person.name == "Bob")).count() == 2


def vector_library() -> None:
    vector = {"name": "v", "type": "vector", "attrs": {"dims": 2, "algorithm": "hnsw", "distance_metric": "l2"}}
    fields = [{"name": "kind", "type": "tag"}, {"name": "n", "type": "numeric"}, {"name": "t", "type": "text"}, vector]
    schema = {"index": {"name": "items", "prefix": "item", "storage_type": "json"}, "fields": fields}
    SearchIndex.from_dict(schema, redis_url=URL).create()
    index = SearchIndex.from_existing("items", redis_url=URL)
    index.load([{"kind": f"k-{n % 2}", "n": n, "t": "rare" if n == 7 else "usual", "v": [n, 0]} for n in range(200)])

    def numbers(query: FilterQuery | TextQuery | VectorQuery | VectorRangeQuery) -> list[int]:
        return [int(row["n"]) for row in index.query(query)]

    assert numbers(VectorQuery([50.1, 0], "v", ["n"], Tag("kind") == "k-1", num_results=3)) == [51, 49, 53]
    assert numbers(VectorRangeQuery([9.9, 0], "v", ["n"], distance_threshold=1.0)) == [10, 9]
    assert numbers(FilterQuery(Num("n") >= 198, ["n"], sort_by="n")) == [198, 199]
    assert numbers(TextQuery("rare usual", "t", return_fields=["n"], num_results=1, stopwords=None)) == [7]
    index.delete(drop=True)
    assert not index.client.keys("item:*")


def chain() -> None:
    store = RedisVectorStore(Letters(), config=RedisConfig(index_name="texts", redis_url=URL))
    store.add_texts(["banana", "cheese", "kiwi"])
    assert [found.page_content for found in store.similarity_search("iii", k=1)] == ["kiwi"]
    history = RedisChatMessageHistory("a-session", redis_url=URL)
    history.add_user_message("where is the station")
    history.add_ai_message("turn left")
    assert [message.content for message in history.messages] == ["where is the station", "turn left"]
    assert [found["content"] for found in history.search_messages("station")] == ["where is the station"]


for check in [graph_store, graph_resumes, object_mapper, vector_library, chain]:
    check()
    print("ok", check.__name__, flush=True)
