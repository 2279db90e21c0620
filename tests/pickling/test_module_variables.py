import threading
from concurrent.futures import ThreadPoolExecutor

from meshflow.pickling import module_variables
from tests.patience import PATIENCE_S


def test_a_thread_does_not_take_the_unfinished_check_of_another_for_its_answer():
    catalog, is_checking, is_answered = [threading.Lock()], threading.Event(), threading.Event()

    def slowly_refuse(_):
        is_checking.set()
        is_answered.wait(PATIENCE_S)
        return False

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(module_variables.is_singleton, catalog, slowly_refuse)
        is_checking.wait(PATIENCE_S)
        second = module_variables.is_singleton(catalog, lambda _: False)
        is_answered.set()
    assert (first.result(), second) == (True, True)
