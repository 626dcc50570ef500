"""Generates and builds a client with the commands of the guide, without any package registry."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.unit.documents import ROOT, fences, page, sections

HERE = Path(__file__).parent
GUIDE = sections(page("docs/guides/generated-clients.md"), 2)
LANGUAGES = sections(GUIDE["Generate a full client"], 3)
GENERATOR = "openapi-generator-cli"
ENVIRONMENT = {
    "GOPROXY": "off",
    "GOTOOLCHAIN": "local",
    "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",  # for short runs
    "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
    "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "1",
    "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
    "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
    "DOTNET_NOLOGO": "1",
    "DOTNET_EnableDiagnostics": "0",  # a killed program would leave its sockets behind
    "UseSharedCompilation": "false",  # the compiler server would outlive the tests
    "no_proxy": "127.0.0.1,127.0.0.2",
}
# ASP.NET Core includes the client's dependencies, except Polly for the optional retry policies.
CSHARP_PROJECT = """<Project Sdk="Microsoft.NET.Sdk">
  <PropertyGroup>
    <TargetFramework>net10.0</TargetFramework>
    <EnableDefaultCompileItems>false</EnableDefaultCompileItems>
    <UseAppHost>false</UseAppHost>
    <RunAnalyzers>false</RunAnalyzers>
    <NuGetAudit>false</NuGetAudit>
    {properties}
  </PropertyGroup>
  <ItemGroup><FrameworkReference Include="Microsoft.AspNetCore.App" />{items}</ItemGroup>
</Project>
"""
CSHARP_PROJECTS = {
    "tallyring/src/Tallyring/Tallyring.csproj": CSHARP_PROJECT.format(
        properties="<Nullable>annotations</Nullable>",
        items='<Compile Include="**/*.cs" Exclude="obj/**;**/IHttpClientBuilderExtensions.cs" />',
    ),
    "Check.csproj": CSHARP_PROJECT.format(
        properties="<OutputType>Exe</OutputType><ImplicitUsings>enable</ImplicitUsings>",
        items='<Compile Include="*.cs" />'
        '<ProjectReference Include="tallyring/src/Tallyring/Tallyring.csproj" />',
    ),
}


def blocks(section, info):
    return [each.body for each in fences(section) if each.info == info]


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")


def run(folder, *command):
    """Return the output of a command that must succeed."""
    env = os.environ | ENVIRONMENT
    done = subprocess.run(command, check=False, cwd=folder, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout


def generate(folder, language):
    shutil.copy(ROOT / "docs/reference/openapi.json", folder)
    script = re.sub(r"^curl .*/openapi\.json\n", "", blocks(LANGUAGES[language], "sh")[0])
    run(folder, "sh", "-ec", script)


def build_go(folder):
    """Return the command of the check program, as the other builders do."""
    require(GENERATOR, "java", "go")
    generate(folder, "Go")
    (folder / "check").mkdir()
    shutil.copy(HERE / "check.go", folder / "check")
    run(folder, "go", "build", "-o", "check/check", "./check")
    return [folder / "check/check"]


def build_java(folder):
    require(GENERATOR, "java", "javac")
    # The generator's own jar includes Jackson and the nullability annotations.
    prefix = Path(shutil.which(GENERATOR)).resolve().parents[1]
    jars = list(prefix.glob("lib/*/site-packages/openapi_generator_cli/*.jar"))
    if not jars:
        pytest.skip(f"{GENERATOR} was not installed with pip")
    generate(folder, "Java")
    # It lacks this one, which Java included up to version 8.
    (folder / "Generated.java").write_text(
        "package javax.annotation;"
        " public @interface Generated { String[] value(); String date(); String comments(); }"
    )
    sources = [HERE / "Check.java", *folder.glob("*.java")]
    sources += (folder / "tallyring/src/main").rglob("*.java")
    run(folder, "javac", "-proc:none", "-encoding", "UTF-8", "-cp", jars[0], "-d", "out", *sources)
    return ["java", "-cp", f"{folder}/out:{jars[0]}", "Check"]


def build_csharp(folder):
    require(GENERATOR, "java", "dotnet")
    if "Microsoft.AspNetCore.App 10." not in run(folder, "dotnet", "--list-runtimes"):
        pytest.skip("ASP.NET Core 10 is not installed")
    generate(folder, "C#")
    shutil.copy(HERE / "Check.cs", folder)
    for name, project in CSHARP_PROJECTS.items():
        (folder / name).write_text(project)
    options = ("--source", folder, "--disable-build-servers", "-clp:ErrorsOnly", "-o", "out")
    run(folder, "dotnet", "build", "Check.csproj", *options)
    return ["dotnet", folder / "out/Check.dll"]
