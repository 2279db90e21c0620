"""Ways in which plain functions use the files of their project. Each is the body of one function."""

import importlib.util
import shutil

FILES = {
    "data/x.csv": "y\n3\n4\n",
    "data/z.csv": "y\n5\n",
    "gain.txt": "2",
    "exclude.txt": "b",
    "log.txt": "first\n",
    "old.txt": "old",
    "stale.txt": "stale",
    "settings.ini": "[fit]\ngain = 3\n",
    "config.json": '{"gain": 4}',
    ".env": "GAIN=5\n",
    ".Rprofile": "gain <- 6\n",
    "figs/keep": "",
    "notebooks/keep": "",
    "tools/count.py": "print(len(open('data/x.csv').read()))\n",
    "../beside.txt": "beside",
}

HEAD = """\
import asyncio, configparser, fileinput, glob, gzip, json, logging, mmap, multiprocessing, os, pickle, shutil
import sqlite3, subprocess, sys, tempfile, zipfile
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from pathlib import Path

HERE = Path(__file__).parent
DATA = Path("data")

def shell(command):
    return subprocess.run(command, shell=True, text=True, stdout=subprocess.PIPE).stdout
"""

USING_FILES = {
    "read": "return open('gain.txt').read()",
    "read_path": "return (DATA / 'x.csv').read_text()",
    "read_parent": "return Path('../beside.txt').read_text()",
    "read_or_default": "try: return open('gain.txt').read()\nexcept Exception: return 1",
    "read_file_relative": "return (HERE / 'data/x.csv').read_text()",
    "read_cwd": "return (Path.cwd() / 'gain.txt').read_text()",
    "read_in_thread": "with ThreadPoolExecutor(1) as pool: return pool.submit(Path('gain.txt').read_text).result()",
    "read_in_thread_pool": "with ThreadPool(1) as pool: return pool.map(Path.read_text, [HERE / 'gain.txt'])",
    "read_in_fork": "with multiprocessing.get_context('fork').Pool(1) as pool:\n"
    "    return pool.map(Path.read_text, [HERE / 'gain.txt'])",
    "read_async": "return asyncio.run(asyncio.to_thread(Path('gain.txt').read_text))",
    "read_after_chdir": "os.chdir('data')\ntry: return open('z.csv').read()\nfinally: os.chdir('..')",
    "exists": "return os.path.exists('exclude.txt')",
    "exists_file_relative": "return (HERE / 'exclude.txt').exists()",
    "lexists": "return os.path.lexists('exclude.txt'), os.path.islink('exclude.txt')",
    "size": "return os.path.getsize('data/x.csv')",
    "glob_folder": "return sorted(glob.glob('data/*.csv'))",
    "glob_top": "return sorted(glob.glob('*.ini'))",
    "glob_file_relative": "return sorted(each.name for each in HERE.glob('data/*.csv'))",
    "rglob": "return sorted(map(str, Path().rglob('*.ini')))",
    "walk": "return [sorted(files) for _, _, files in os.walk('data')]",
    "current_folder": "return os.getcwd()",
    "folder_variable": "return os.environ['PWD']",
    "absolute_path": "return os.path.abspath('results/later.txt')",
    "ini": "settings = configparser.ConfigParser(); settings.read('settings.ini')\n"
    "return settings.getint('fit', 'gain', fallback=1)",
    "json_file": "return json.load(open('config.json'))",
    "wait_for_file": "import time\nwhile not os.path.exists('gain.txt'): time.sleep(0.01)",
    "write_new": "Path('new.txt').write_text('new')",
    "write_in_folder": "Path('figs/a.svg').write_text('<svg/>')",
    "write_new_folder": "os.makedirs('out/deep', exist_ok=True); Path('out/deep/a').write_text('a')",
    "write_file_relative": "(HERE / 'tables').mkdir(exist_ok=True); (HERE / 'tables/a').write_text('a')",
    "write_by_rename": "Path('draft').write_text('whole'); os.replace('draft', 'old.txt')",
    "append": "with open('log.txt', 'a') as file: file.write('second\\n')",
    "append_new": "with open('new.log', 'a') as file: file.write('line\\n')",
    "remove": "Path('stale.txt').unlink(missing_ok=True)",
    "copy": "shutil.copy('gain.txt', 'copied.txt')",
    "pickled": "with open('model.pkl', 'wb') as file: pickle.dump([1], file)",
    "sqlite": "database = sqlite3.connect('runs.db'); database.execute('create table a (b)'); database.close()",
    "child_read": "return shell('cat gain.txt')",
    "child_test": "return shell('test -e exclude.txt && echo yes || echo no')",
    "child_glob": "return shell('echo data/*.csv')",
    "child_write": "shell('echo child > child.txt')",
    "child_absolute": "return shell(f'cat {HERE}/gain.txt')",
    "child_in_file_folder": "return subprocess.check_output(['cat', 'gain.txt'], cwd=HERE, text=True)",
    "child_after_cd": "return shell(f'cd {HERE} && cat gain.txt')",
    "child_script": "return shell(f'{sys.executable} tools/count.py')",
    "system": "os.system('wc -c < gain.txt > count.txt')",
}

WITH_LIBRARIES = {
    "pandas": "import pandas\npandas.read_csv('data/x.csv').sum().to_csv('sum.csv')",
    "polars": "import polars\nreturn polars.scan_csv('data/*.csv').sum().collect().item()",
    "pyarrow": "import pyarrow.csv\nreturn pyarrow.csv.read_csv(f'{HERE}/data/x.csv').to_pydict()",
    "h5py": "import h5py\nwith h5py.File('figs/a.h5', 'w') as file: file.attrs['a'] = 1",
    "numpy": "import numpy\nnumpy.save('array.npy', numpy.loadtxt('gain.txt'))",
    "dotenv": "import dotenv\nreturn dict(dotenv.dotenv_values(dotenv.find_dotenv()))",
}
USING_FILES |= {f"with_{name}": body for name, body in WITH_LIBRARIES.items() if importlib.util.find_spec(name)}
if shutil.which("Rscript"):
    USING_FILES["with_r"] = """return shell('''Rscript -e 'cat(if (exists("gain")) gain else 1)' ''')"""

WITHOUT_FILES = {
    "compute": "return sum(range(10))",
    "word_like_a_folder": "import numpy\nreturn {'data': int(numpy.ones(2).sum())}",
    "child_without_files": "return shell('echo $((1 + 1))')",
    "scratch": "Path('scratch').write_text('a'); text = Path('scratch').read_text(); os.remove('scratch')\nreturn text",
    "scratch_of_child": "return shell('echo a > t; cat t; rm t')",
    "temporary_folder": "with tempfile.TemporaryDirectory() as folder: return Path(folder, 'a').write_text('a')",
    "name_that_nobody_has": "return os.path.exists('nothing.txt')",
    "resolved_file": "return Path(__file__).resolve().name",
    "system_file": "return os.path.exists('/etc/passwd')",
}
