from functools import partial
from typing import NamedTuple

import checking
import jax
import jax.numpy as jnp

from meshflow import task, workflow

KEY = jax.random.key(0)
TRUE = jnp.array([2.0, -1.0])


class Parameters(NamedTuple):
    weights: jax.Array


@jax.jit
def loss(parameters, x):
    return jnp.mean((x @ parameters.weights - x @ TRUE) ** 2)


gradient = jax.grad(loss)
norms = jax.vmap(jnp.linalg.norm)


@partial(jax.jit, static_argnames="count")
def descend(parameters, x, count):
    def step(_, now):
        return jax.tree.map(lambda value, slope: value - 0.2 * slope, now, gradient(now, x))

    return jax.lax.fori_loop(0, count, step, parameters)


@task
def points():
    return jax.random.normal(KEY, (20_000, 2))


@task
def train(count, x):
    return descend(Parameters(jnp.zeros(2)), x, count)


@task
def check(found):
    assert all(isinstance(each.weights, jax.Array) and jnp.allclose(each.weights, TRUE, atol=1e-3) for each in found)
    assert norms(jnp.array([[3.0, 4.0]])).tolist() == [5]
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(train.map([50, 60], x=points()))


def calls(client):
    found = client.submit(descend, Parameters(jnp.zeros(2)), client.submit(points.function), 50).result()
    assert isinstance(found, Parameters)
    assert jnp.allclose(found.weights, TRUE, atol=1e-3)


if __name__ == "__main__":
    checking.main(flow, calls)
